"""The addresses that coordinators gave as their own in authenticated surveys.

A request carries the internal token, so an address that only an operator has named must not be contacted.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

NAMES_MAX: Final = 32


class ReportedAddresses:
    """The last address of each of the names that reported most recently."""

    def __init__(self) -> None:
        self._by_name: dict[str, str] = {}

    def record(self, name: str, address: str) -> None:
        if not address:
            return
        self._by_name.pop(name, None)
        self._by_name[name] = address
        if len(self._by_name) > NAMES_MAX:
            del self._by_name[next(iter(self._by_name))]

    def addresses(self) -> list[str]:
        return list(self._by_name.values())

    def addresses_of(self, names: Iterable[str]) -> dict[str, str]:
        return {name: self._by_name[name] for name in names if name in self._by_name}
