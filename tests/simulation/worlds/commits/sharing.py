"""Bursts of transactions without reads from one client, which share commits.

Checked: each has the outcome that it would have alone, whether others are refused, cancelled or out of time. Its rows
are written once, or not at all. Afterwards a lock and a dead shard last, and delay only those that need them.
Finally a refusal of one transaction, whose reply is lost, must not fail another.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from flotta import (
    AsyncClient,
    FlottaError,
    OutcomeUnknownError,
    PayloadTooLargeError,
    RateLimitedError,
    UnavailableError,
)
from flotta._async.scheduling import batching
from flotta.transport.status import lost
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub
from flotta_sim.checkers import LivenessViolation, SafetyViolation
from flotta_sim.clock import stream
from flotta_sim.loop import dispose_loops
from flotta_sim.muted_logs import muted_logs

from tests.harness.sim.result import RunResult, run_to_result
from tests.simulation.worlds.cluster.serial_order import Key
from tests.simulation.worlds.cluster.stored_changes import StoredChanges
from tests.simulation.worlds.commits.delays import LATE_S
from tests.simulation.worlds.commits.focus import Focus
from tests.simulation.worlds.commits.gateway import CommitGateway
from tests.simulation.worlds.commits.queries.sdk import ADDRESS, simulated_sdk
from tests.simulation.worlds.commits.shards import TABLE_IDS, ReshapedShards
from tests.simulation.worlds.commits.site import CommitSite

FAULTS_S = 0.6
SETTLE_S = 30
PATIENT_MS = 20_000
HASTY_MS = 40
PROMPT_S = 0.3
BURST = 4
GATEWAY_VALUE_BYTES_MAX = 200
PLACES = [(table, tag) for table in TABLE_IDS for tag in (b"{a}", b"{b}", b"{c}")]
SPREAD = "spread"  # a table whose shards are on different nodes
HEALTHY, DEAD, ALSO_HEALTHY = ((SPREAD, tag) for tag in (b"{a}", b"{b}", b"{c}"))
DEAD_NODE = "node-1:1"


@dataclass
class _Call:
    keys: list[Key]  # no other call writes them
    task: asyncio.Task[FlottaError | None]
    allowed: tuple[type, ...]  # of the task's result


class SharingWorld(CommitSite):
    value_bytes_max = 100

    def __init__(self, seed: int, echo: Callable[[str], None] | None) -> None:
        focus = Focus("sharing", None, faults=0.03, deaths=0.02, reshape_every_s=0.5)
        super().__init__(seed, echo, stream(seed, "commit/sharing"), focus)
        self._settings = self._settings.model_copy(update={"value_bytes_max": GATEWAY_VALUE_BYTES_MAX})
        self._changes = StoredChanges([])
        self._calls: list[_Call] = []
        self._loses_next_reply = False

    def run(self) -> None:
        serve = CommitGateway.serve

        async def observed(gateway: CommitGateway, stub: Any, method: str, request: Any, timeout_s: float) -> Any:
            response = await serve(gateway, stub, method, request, timeout_s)
            if stub is CrossShardStub and request.shared_shards and response is not None:
                self.transcript.count("commits_shared" if response.succeeded else "commits_separated")
                if self._loses_next_reply:
                    self._loses_next_reply = False
                    raise lost("the connection broke")
            return response

        with (
            simulated_sdk(self),
            self.short_times(),
            patch.object(batching, "PAUSE_S", 0),
            patch.object(CommitGateway, "serve", observed),
        ):
            self.run_phase(self._main(), SETTLE_S)

    async def _main(self) -> None:
        self.start_nodes(self._changes)
        shards = ReshapedShards(self, (1, 2))
        reshapes = [shards.reshape(shard, self.focus.reshape_every_s) for shard in shards.all]
        shards.add_spread_table(SPREAD)
        self.publish(shards.next_map())
        self.start_gateways()
        async with AsyncClient(ADDRESS) as client:
            self._client = client
            await asyncio.gather(*reshapes, self._send_bursts())
            await self._check_outcomes(shards)
            await self._outlast_dead_shard()
            await self._check_outcomes(shards)
            await self._lose_refusals()

    def _begin(
        self, places: Sequence[Key], *, is_hot: bool = False, is_too_large: bool = False, timeout_ms: int = PATIENT_MS
    ) -> asyncio.Task[FlottaError | None]:
        """`is_hot`: it also writes a key that others write, in the shard of its last place."""
        keys = [(table, b"%s%s-%d" % (tag, table.encode(), len(self._calls))) for table, tag in places]
        self._changes.follow(keys)

        async def write(t: Any) -> None:
            for table, name in keys:
                is_last = (table, name) == keys[-1]
                t.table(table).put(name, b"x" * (self.value_bytes_max + (is_too_large and is_last)))
            if is_hot:
                table, tag = places[-1]
                t.table(table).put(tag + b"hot", b"x")

        allowed: tuple[type, ...] = (PayloadTooLargeError, OutcomeUnknownError) if is_too_large else (type(None),)
        if timeout_ms < PATIENT_MS:
            allowed += (UnavailableError, OutcomeUnknownError)
        task = asyncio.create_task(self._transact(keys[0][0], write, timeout_ms))
        self._calls.append(_Call(keys, task, allowed))
        return task

    async def _transact(self, table: str, function: Any, timeout_ms: int) -> FlottaError | None:
        try:
            await self._client.table(table).transact(function, timeout_ms=timeout_ms)
        except FlottaError as error:
            return error
        return None

    async def _send_bursts(self) -> None:
        rng = self.rng
        until_s = self.loop.time() + FAULTS_S
        while self.loop.time() < until_s:
            usual = rng.sample(PLACES, rng.choice((1, 2)))
            for _ in range(BURST):
                task = self._begin(
                    usual if rng.random() < 0.85 else [rng.choice(PLACES)],
                    is_hot=rng.random() < 0.15,
                    is_too_large=rng.random() < 0.05,
                    timeout_ms=HASTY_MS if rng.random() < 0.15 else PATIENT_MS,
                )
                if rng.random() < 0.15:
                    self._cancel_after_turns(task, rng.randrange(6))
            await asyncio.sleep(rng.random() * 0.06)
        self.delays.has_faults = False

    def _cancel_after_turns(self, task: asyncio.Task[Any], turns: int) -> None:
        if turns:
            self.loop.call_soon(self._cancel_after_turns, task, turns - 1)
        else:
            task.cancel()

    async def _outlast_dead_shard(self) -> None:
        self.delays.fixed_s = 0.002
        del self.gateways[1:]
        await self._begin([DEAD, HEALTHY])  # the gateway learns the fence, and the client the layout
        self.nodes[DEAD_NODE].is_down = True
        blocked = [self._begin([DEAD, HEALTHY], is_hot=True)]  # its lock stays
        await asyncio.sleep(PROMPT_S)
        for places in ([HEALTHY], [ALSO_HEALTHY, HEALTHY]):
            self._loses_next_reply = self.rng.random() < 0.5
            blocked += [self._begin(places, is_hot=True), self._begin([*places, DEAD])]
            _, late = await asyncio.wait([self._begin(places) for _ in range(BURST)], timeout=PROMPT_S)
            if late:
                raise LivenessViolation(f"transactions in {places} wait for another's lock or dead shard")
        if any(task.done() for task in blocked):
            raise SafetyViolation(f"a transaction has ended despite a lock or a dead shard: {blocked}")
        self.nodes[DEAD_NODE].is_down = False

    async def _lose_refusals(self) -> None:
        await self._delete_beside_put(b"large", bytes(GATEWAY_VALUE_BYTES_MAX + 1), PayloadTooLargeError)
        for node in self.nodes.values():
            node.handler.no_puts = "the disk is full"
        await self._delete_beside_put(b"small", b"x", RateLimitedError)

    async def _delete_beside_put(self, name: bytes, value: bytes, refusal: type[FlottaError]) -> None:
        tags = [tag for _, tag in self.rng.choice(([HEALTHY], [ALSO_HEALTHY, HEALTHY]))]

        async def put(t: Any) -> None:
            for tag in tags:
                t.put(tag + name, value)

        async def delete(t: Any) -> None:
            for tag in tags:
                t.delete(tag + b"hot")

        self._loses_next_reply = True
        calls = [self._transact(SPREAD, function, 1_000) for function in (put, delete)]
        refused, deleted = await asyncio.gather(*calls)
        if deleted is not None or not isinstance(refused, refusal):
            raise SafetyViolation(f"a delete has ended with {deleted!r}, beside a put with {refused!r}")

    async def _check_outcomes(self, shards: ReshapedShards) -> None:
        await asyncio.wait([call.task for call in self._calls])
        await asyncio.sleep(2 * max(LATE_S))  # for the last late messages and their entries
        await shards.wait_until_drained()
        changes = self._changes.in_order()
        for call in self._calls:
            writes = {len(changes[key]) for key in call.keys}
            outcome = OutcomeUnknownError("cancelled") if call.task.cancelling() else call.task.result()
            if not call.task.cancelling() and not isinstance(outcome, call.allowed):
                raise SafetyViolation(f"the transaction of {call.keys} has ended with {outcome!r}")
            expected = [{0}, {1}] if isinstance(outcome, OutcomeUnknownError) else [{int(outcome is None)}]
            if writes not in expected:
                raise SafetyViolation(f"{call.keys} were written {writes} times; the error was {outcome!r}")


def run_sharing(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    with muted_logs():
        world = SharingWorld(seed, echo)
        return run_to_result(seed, "with sharing", world.transcript, world.run, lambda: dispose_loops([world.loop]))
