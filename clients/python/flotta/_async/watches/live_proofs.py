"""Requests the proofs of a live copy with `max_staleness_ms`, beside the task that applies its changes."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Final, NamedTuple

from flotta_proto.flotta import watch_pb2 as pb
from flotta_runtime.clock import SYSTEM_CLOCK

from flotta._async.calls import AsyncCalls
from flotta._async.primitives import Background, Event
from flotta._core.messages import raise_unless_read
from flotta._core.watches.freshness import Freshness, Proof
from flotta._core.watches.watch_progress import Place
from flotta.errors import PreconditionFailedError
from flotta.transport.methods import service

PROOFS_PER_BOUND: Final = 4
INTERVAL_MS_MAX: Final = 2_000  # nodes keep only a few seconds of a busy shard's changes
RETRY_MS: Final = 100
REFUSED_MS_MAX: Final = 1_000  # a watch follows a split sooner; after that, its position is given up

_PROVE = service(pb, "Watches", "live copies with max_staleness_ms")["Prove"]


class ProofEvents(NamedTuple):
    """The functions through which a prover reports to its copy."""

    proven: Callable[[Proof], None]  # is called with the copy's lock
    failed: Callable[[Exception], None]
    position_lost: Callable[[], None]


class AsyncProver:
    """Proves one watch from its creation until `stop`. `lock` is the one under which the copy changes its rows."""

    def __init__(
        self, calls: AsyncCalls, prefix: bytes, bound_ms: int, place: Place, lock: threading.RLock, events: ProofEvents
    ) -> None:
        self._calls = calls
        self._prefix = prefix
        self._interval_ms = min(bound_ms // PROOFS_PER_BOUND, INTERVAL_MS_MAX)
        self._freshness = Freshness(place)
        self._lock = lock
        self._events = events
        self._refused_since_ms: int | None = None
        self._stopped = Event()
        self._proving = Background(self._run, self._stopped.set)

    def note_applied(self, place: Place) -> None:
        with self._lock:
            self._report(self._freshness.note_applied(place))

    async def stop(self) -> None:
        await self._proving.stop()

    async def _run(self) -> None:
        process = os.getpid()  # a forked child inherits greenlets
        while not self._stopped.is_set() and process == os.getpid():
            began_ms = SYSTEM_CLOCK.elapsed_ms()
            interval_ms = self._interval_ms
            try:
                await self._prove()
                self._refused_since_ms = None
            except Exception as error:  # also that of the program's own function for tokens
                self._note_failure(error, began_ms)
                interval_ms = min(interval_ms, RETRY_MS)
            await self._stopped.wait(max(0, began_ms + interval_ms - SYSTEM_CLOCK.elapsed_ms()) / 1000)

    async def _prove(self) -> None:
        with self._lock:
            request = pb.ProveRequest(table=self._calls.table, prefix=self._prefix, after=self._freshness.position())
        attempts = self._calls.attempts(None)
        attempts.has_begun = True  # a burst of the program's calls must not hold it back
        sent_ms = SYSTEM_CLOCK.elapsed_ms()
        response = await self._calls.cluster.exchange(_PROVE, request, attempts, table=self._calls.table)
        raise_unless_read(response.status)
        with self._lock:
            self._report(self._freshness.add_proof(Proof(sent_ms, response.shards)))

    def _report(self, proof: Proof | None) -> None:
        if proof is not None and not self._stopped.is_set():
            self._events.proven(proof)

    def _note_failure(self, error: Exception, began_ms: int) -> None:
        if self._stopped.is_set():
            return
        self._events.failed(error)
        if isinstance(error, PreconditionFailedError):
            if self._refused_since_ms is None:
                self._refused_since_ms = began_ms
            elif began_ms - self._refused_since_ms >= REFUSED_MS_MAX:
                self._events.position_lost()
