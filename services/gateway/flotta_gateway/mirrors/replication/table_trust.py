"""Decides whether a mirror may take anything from its source. The unit of trust is the table.

A rollback may cost one shard a write and leave the others as they were, but it starts a new term in each. So a shard
takes nothing of a new term until the source has shown the witnesses of all shards (`source_lineage.py`).

Invariant: from the first doubt of any shard, this gateway sends no step and forwards no write until the source has
proved the rows of every shard, or an operator has given them up. The coordinators record the stop, so that it binds the
other gateways and the storage nodes too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol

from flotta_cluster.errors import ServiceError
from flotta_proto.kvdb.coordinator_pb2 import MirrorOf
from flotta_runtime.logging import get_logger

from flotta_gateway.core.mirror_failures import MirrorFailure, MirrorStalled, MovedOn, SourceDoubtful
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.mirrors.replication.source_checks import UNPROVEN

PROOF_EVERY_MS: Final = 10_000  # how often a mirror that has stopped looks at the source
Failures: Final = (MirrorFailure, RequestFailed, ServiceError)


class Proofs(Protocol):
    """The checks of all shards of a mirror. Each raises SourceDoubtful, or another of `Failures` if it cannot tell."""

    async def check_witnesses(self) -> frozenset[int]:
        """Returns the ids of the source's current terms."""
        ...

    async def prove_rows(self) -> None:
        """Includes every check for which a shard can stop."""
        ...


class TableTrust:
    """Whether one mirror trusts its source, as this gateway knows it.

    `spawn` runs a task of the gateway. `on_stop` is called with the reason when the mirror stops.
    """

    def __init__(
        self,
        of: MirrorOf,
        proofs: Proofs,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        on_stop: Callable[[str], None],
    ) -> None:
        self._of = of
        self._proofs = proofs
        self._spawn = spawn
        self._on_stop = on_stop
        self.doubt = UNPROVEN if of.rolled_back else ""  # empty: the source has proved itself, or was never doubted
        self._changed = asyncio.Event()
        self._watching: asyncio.Task[None] | None = None
        self._checking = asyncio.Lock()
        self._checks_begun = 0
        self._checks_ended = 0
        self._failure: Exception | None = None  # of the check that ended last
        self._seen_terms: frozenset[int] = frozenset()  # by the last check
        self._admitted_terms: frozenset[int] = frozenset()  # that had begun before a check that passed

    @property
    def is_stopped(self) -> bool:
        """A mirror whose source has proved itself stays stopped until the coordinators have recorded that."""
        return bool(self.doubt) or self._of.rolled_back

    @property
    def problem(self) -> str:
        """Why the mirror has stopped; empty if it has not."""
        return self.doubt or (UNPROVEN if self._of.rolled_back else "")

    def raise_if_stopped(self) -> None:
        if self.is_stopped:
            raise MirrorStalled(self.problem)

    async def until_resumed(self) -> None:
        while self.is_stopped:
            self._changed.clear()
            await self._changed.wait()

    def update(self, of: MirrorOf) -> None:
        """Take over what the map says now. A new copy ends the doubts about the last, unless it keeps the stop."""
        before = self._of
        self._of = of
        if (of.copy, of.rolled_back) == (before.copy, before.rolled_back):
            return
        self.doubt = (self.doubt or UNPROVEN) if of.rolled_back else ""
        self._changed.set()
        if self.doubt:
            self._on_stop(self.doubt)

    def stop(self, doubt: str) -> None:
        """Stop the whole mirror, because the source may have lost rows of a shard."""
        self.doubt = doubt
        self._seen_terms = self._admitted_terms = frozenset()
        self._on_stop(doubt)
        self.watch()

    def watch(self) -> None:
        """If the source is doubted, look at it until it proves itself."""
        if self.doubt and (self._watching is None or self._watching.done()):
            self._watching = self._spawn(self._wait_for_proof())

    def close(self) -> None:
        if self._watching is not None:
            self._watching.cancel()

    async def admit_term(self, term_id: int) -> None:
        """Return if a shard may take rows of this term, which is not that of its witness. Raises as `check` does."""
        if term_id not in self._admitted_terms:
            await self.check()
            self._admitted_terms |= {term_id}

    async def check(self) -> None:
        """Return once the source has shown the witnesses of all shards, in a check that began after this call.
        Concurrent callers share one. Raises MirrorStalled, or another of `Failures` if a shard cannot be checked."""
        wanted = self._checks_begun + 1
        async with self._checking:
            self.raise_if_stopped()
            if self._checks_ended < wanted:
                self._checks_begun += 1
                self._failure = await self._run_check()
                self._checks_ended = self._checks_begun
            self.raise_if_stopped()
            if self._failure is not None:
                raise self._failure

    async def _run_check(self) -> Exception | None:
        copy = self._of.copy
        try:
            terms = await self._proofs.check_witnesses()
        except SourceDoubtful as failure:
            if copy == self._of.copy:
                self.stop(failure.message)
            return MovedOn("the mirror has stopped, or has begun another copy")
        except Failures as failure:
            return failure
        # A term that this check was the first to see may have begun after it had passed other shards.
        self._admitted_terms = self._seen_terms
        self._seen_terms = terms
        return None

    async def _wait_for_proof(self) -> None:
        while self.doubt:
            try:
                await self._proofs.prove_rows()
            except SourceDoubtful as failure:
                self.doubt = self.doubt and failure.message
            except Failures as failure:
                get_logger("gateway.mirrors").debug("a stopped mirror cannot check its source", reason=str(failure))
            else:
                self.doubt = ""
                self._changed.set()
                return
            await asyncio.sleep(PROOF_EVERY_MS / 1000)
