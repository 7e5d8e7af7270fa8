"""Announces this admin service, with its release, archive and notices, to the coordinators every few seconds, for
`flotta status`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from flotta_cluster.errors import ServiceError
from flotta_cluster.health.kinds import travels_as_advice
from flotta_proto.flotta.gateways_pb2 import AdminService
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice
from flotta_runtime.beats import next_beat
from flotta_runtime.logging import get_logger
from flotta_runtime.notice_limits import fit_notices
from flotta_runtime.release import release

from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.settings import named

PERIOD_S: Final = 5.0
LEAVE_S: Final = 0.3
PLACE_CHARS_MAX: Final = 1_000  # the coordinators refuse more


class AdminPresence:
    """Announces one admin service. `archive`: where it archives, or empty. `notices`: what is wrong with it now, by
    kind."""

    def __init__(
        self,
        coordinators: CoordinatorClient,
        admin_id: str,
        listen: str,
        archive: str,
        notices: Callable[[], Mapping[str, str]],
        keyring_version: str = "",
    ) -> None:
        self._coordinators = coordinators
        self._mine = AdminService(admin_id=admin_id, address=named(listen), release=release(), whole_backups=True)
        self._mine.archive = archive[:PLACE_CHARS_MAX]
        self._mine.keyring_version = keyring_version
        self._notices = notices
        self._log = get_logger("admin.presence")

    async def run(self, roster_version: Callable[[], int] = lambda: 0) -> None:
        """Run until cancelled. No request depends on it, so a refused announcement is only logged and repeated."""
        who = f"admin service {self._mine.address}"
        refused = ""
        while True:
            self._mine.roster_version = roster_version()
            del self._mine.notices[:]
            del self._mine.advice[:]
            notices = (NodeNotice(kind=kind, text=f"{who}: {text}") for kind, text in self._notices().items())
            for notice in fit_notices(notices, who):
                (self._mine.advice if travels_as_advice(notice.kind) else self._mine.notices).append(notice)
            try:
                await self._coordinators.announce(self._mine)
                refused = ""
            except ServiceError as error:
                if error.message != refused:
                    self._log.info("the coordinators refused this admin service's announcement", reason=error.message)
                refused = error.message
            await next_beat(PERIOD_S)

    async def leave(self) -> None:
        """Notify the coordinators that this service is stopping. No request depends on it."""
        with suppress(ServiceError, TimeoutError):
            async with asyncio.timeout(LEAVE_S):
                await self._coordinators.announce(self._mine, leaving=True)
