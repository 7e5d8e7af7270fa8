"""Keeps this service's record of ended console sessions in step with the coordinators' record.

Invariants:
- While the coordinators answer, a check sees every sign-out that was confirmed before it, at any admin service.
- While they do not, the console still works: it is needed most then. A sign-out takes effect here at once, and is sent
  until they have it.
- A session is refused if it is older than the record, which might lack its sign-out.
"""

from __future__ import annotations

import asyncio
import enum
import secrets
from contextlib import suppress
from typing import Final, NamedTuple

from flotta_cluster.errors import PreconditionFailed, ServiceError
from flotta_proto.flotta.gateways_pb2 import EndedSessions
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger
from flotta_runtime.security.ended_sessions import SESSION_ID_CHARS, has_ended, merge

from flotta_admin.cluster.coordinator import CoordinatorClient

SYNC_EVERY_S: Final = 2.0
CHECK_WAIT_S: Final = 1.0  # after that, the last record decides
CONFIRM_WAIT_S: Final = 5.0  # when the result depends on the coordinators


class Session(NamedTuple):
    """One sign-in to the console."""

    id: str
    started_ms: int


class SessionState(enum.Enum):
    """Whether a session may be used."""

    OPEN = enum.auto()
    ENDED = enum.auto()
    UNKNOWN = enum.auto()  # only the coordinators know, and they do not answer


class SignOuts:
    """Starts, checks and ends the console's sessions. Its first use starts a task, so call `close()` at the end."""

    def __init__(self, coordinators: CoordinatorClient, clock: Clock) -> None:
        self._coordinators = coordinators
        self._clock = clock
        self._record = EndedSessions()
        self._confirmed: EndedSessions | None = None  # the result of the last sync; None: it failed
        self._is_responsive = True  # requests wait for a sync only if the last one was quick
        self._wanted = asyncio.Event()
        self._next_done = asyncio.Event()  # set by the next sync that begins
        self._task: asyncio.Task[None] | None = None
        self._log = get_logger("console", service="admin")

    def start(self) -> Session:
        """A new session, which is open whatever the clock says."""
        self._follow()
        started_ms = max(self._clock.wall_ms(), self._record.ended_until_ms + 1)
        self._record = merge(self._record, EndedSessions(complete_from_ms=started_ms))
        return Session(secrets.token_hex(SESSION_ID_CHARS // 2), started_ms)

    async def check(self, session: Session) -> SessionState:
        self._follow()
        if not self._covers(session):
            await self._sync(CONFIRM_WAIT_S)
        elif self._is_responsive:
            await self._sync(CHECK_WAIT_S)
        if has_ended(self._record, *session):
            return SessionState.ENDED
        if self._covers(session):
            return SessionState.OPEN
        return SessionState.UNKNOWN if self._confirmed is None else SessionState.ENDED

    async def end(self, session: Session) -> bool:
        """Returns whether the coordinators have confirmed it, so that all admin services know it."""
        self._follow()
        self._record = merge(self._record, EndedSessions(started_ms={session.id: session.started_ms}))
        await self._sync(CONFIRM_WAIT_S)
        return self._confirmed is not None and has_ended(self._confirmed, *session)

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            with suppress(asyncio.CancelledError):
                await self._task

    def _covers(self, session: Session) -> bool:
        return session.started_ms >= self._record.complete_from_ms

    def _follow(self) -> None:
        if self._task is None:
            self._record = EndedSessions(complete_from_ms=self._clock.wall_ms())
            self._task = asyncio.create_task(self._run(), name="sign-outs")
        elif self._task.done():
            self._task.result()  # after an unexpected error, no session is accepted

    async def _sync(self, wait_s: float) -> None:
        """Wait for a sync that begins after this call. Concurrent callers share it (single-flight)."""
        self._wanted.set()
        try:
            async with asyncio.timeout(wait_s):
                await self._next_done.wait()
        except TimeoutError:
            self._is_responsive = False

    async def _run(self) -> None:
        """Also syncs while no page is open: a new leader lacks the sign-outs that are not logged."""
        while True:
            self._wanted.clear()
            done = self._next_done
            self._next_done = asyncio.Event()
            await self._exchange()
            done.set()
            with suppress(TimeoutError):
                async with asyncio.timeout(SYNC_EVERY_S):
                    await self._wanted.wait()

    async def _exchange(self) -> None:
        try:
            self._confirmed = await self._coordinators.merge_ended_sessions(self._record)
        except PreconditionFailed:  # coordinators of 0.10.0, which know no sign-outs
            self._confirmed = EndedSessions()
        except ServiceError as error:
            if self._confirmed is not None:
                self._log.info("sign-outs are not shared with other admin services", reason=error.message)
            self._confirmed = None
        self._is_responsive = self._confirmed is not None
        if self._confirmed is not None:
            self._record = merge(self._record, self._confirmed)
