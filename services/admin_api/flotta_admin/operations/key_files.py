"""Follows the files of the admin keys, so that a key can be replaced without a restart."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from flotta_runtime.logging import get_logger

from flotta_admin.settings import AdminSettings

POLL_S: Final = 1.0


class AdminKeys:
    """`accepted` has one key or two. A file that cannot be used changes nothing about its own key."""

    def __init__(self, settings: AdminSettings) -> None:
        # In this order, a key whose file is moved over the first one between the two reads is not missed.
        self._readers = {"api_key_also_file": settings.second_key, "api_key_file": settings.key}
        self._keys = {setting: read() for setting, read in self._readers.items()}
        self._errors: dict[str, str] = {}  # by setting, to log each once
        self._log = get_logger("admin", service="admin")

    @property
    def accepted(self) -> frozenset[str]:
        return frozenset(filter(None, self._keys.values()))

    async def follow(self, on_change: Callable[[frozenset[str]], None]) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            before = self.accepted
            await asyncio.to_thread(self.refresh)
            if self.accepted != before:
                on_change(self.accepted)
                self._log.info("admin keys changed", accepted=len(self.accepted))

    def refresh(self) -> None:
        for setting, read in self._readers.items():
            try:
                self._keys[setting] = read()
                self._errors.pop(setting, None)
            except ValueError as error:
                if self._errors.get(setting) != str(error):
                    self._errors[setting] = str(error)
                    self._log.error(f"{setting} cannot be used; its previous key stays valid", reason=str(error))
