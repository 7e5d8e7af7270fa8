"""Enqueues the ticks of the schedules in the shards that this node leads, as ordinary transactions.

A *round* starts at each whole second. It reads no row and logs nothing for a shard that has no change and no due tick.

Invariants:
- Ticks obey the write gate, so a mirror, a table that is being restored and a full disk get none.
- A tick's entry has a stamp at or after the tick, so no job is early in group time.
- A shard has one batch in flight at most, and a slow shard delays no other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Final

from flotta_cluster.hashing import has_tags, table_of
from flotta_cluster.health.kinds import SCHEDULES_STOPPED
from flotta_cluster.text_format import name_some
from flotta_consensus.api import Committed, Outcome, StateCorrupt
from flotta_native import RequestRules
from flotta_proto.flotta.storage_pb2 import TXN, Operation, Reply
from flotta_runtime.logging import get_logger
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from flotta_storage.cluster.notices import Notices
from flotta_storage.queues.queue_rounds import queue_time_ms
from flotta_storage.queues.shard_schedules import ShardSchedules
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.txns.txn_command import TxnKind

ROUND_MS: Final = 1_000
REFUSED_MS: Final = 5_000  # until a refused tick is planned again
LOCKED_MS: Final = 500  # the same after a lock, such as that of the previous job's `t.ack`
BATCH_SCHEDULES: Final = 32  # with the largest bodies, their entries have 4 MiB
LISTING_STEPS: Final = 16  # in one turn of the event loop


class Ticker(Collector):
    """Enqueues the due jobs of the schedules in the shards that this node leads."""

    def __init__(self, shards: ShardAccess, notices: Notices) -> None:
        self._shards = shards
        self._led: dict[Replica, ShardSchedules] = {}
        self._busy: set[Replica] = set()
        self._log = get_logger("storage.queues")
        notices.add(SCHEDULES_STOPPED, self.advice)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            while True:
                await asyncio.sleep((ROUND_MS - self._shards.stamps.now_ms() % ROUND_MS) / 1000)
                self._run_round(tasks)

    def advice(self) -> str:
        faults = [
            f"{key.decode(errors='replace')!r:.200} in {replica.shard_id} ({fault})"
            for replica, schedules in self._led.items()
            for key, fault in schedules.faults.items()
        ]
        if not faults:
            return ""
        return f"schedules add no jobs: {name_some(faults)}; fix the cause, or declare them again"

    def collect(self) -> Iterator[Metric]:
        yield GaugeMetricFamily(
            "flotta_storage_schedules_stopped",
            "Schedules that add no jobs, because the leader cannot evaluate them or its shard refuses their ticks.",
            value=sum(len(schedules.faults) for schedules in self._led.values()),
        )

    def _run_round(self, tasks: asyncio.TaskGroup) -> None:
        replicas = filter(self._may_tick, self._shards.replicas)
        self._led = {replica: self._led.get(replica) or ShardSchedules(replica) for replica in replicas}
        for replica, schedules in self._led.items():
            schedules.follow(self._shards.replicas.histories.of(replica.group))
            if replica not in self._busy and (schedules.needs_listing or self._is_due(schedules)):
                self._busy.add(replica)
                tasks.create_task(self._serve(schedules))

    def _is_due(self, schedules: ShardSchedules) -> bool:
        return not schedules.is_empty and schedules.first_due_ms <= queue_time_ms(self._shards, schedules.replica)

    def _may_tick(self, replica: Replica) -> bool:
        table_id = table_of(replica.shard_id)
        if not has_tags(table_id) or not self._shards.groups.is_leader(replica.group):
            return False
        rule = self._shards.hints.rules.get(table_id)
        return rule is None or not rule.read_only

    def _is_current(self, schedules: ShardSchedules) -> bool:
        """To be checked after each wait, because a removed replica has no rows."""
        replica = schedules.replica
        return self._led.get(replica) is schedules and self._shards.replicas.of_group(replica.group) is replica

    async def _serve(self, schedules: ShardSchedules) -> None:
        replica = schedules.replica
        try:
            if schedules.needs_listing:
                await self._list(schedules)
            await self._tick_all(schedules)
        except StateCorrupt as error:  # the engine has recorded it, so the replica will be repaired
            schedules.needs_listing = True
            self._log.debug("cannot read schedules", shard=replica.shard_id, reason=str(error))
        finally:
            self._busy.remove(replica)

    async def _list(self, schedules: ShardSchedules) -> None:
        if not self._is_current(schedules):
            return
        for number, _ in enumerate(schedules.list_rows(), 1):
            if number % LISTING_STEPS == 0:
                await asyncio.sleep(0)
                if not self._is_current(schedules):
                    return

    async def _tick_all(self, schedules: ShardSchedules) -> None:
        """Until no tick is due, or the shard takes no more in this round."""
        while self._is_current(schedules):
            keys = schedules.due_keys(queue_time_ms(self._shards, schedules.replica))
            if not keys:
                return
            for start in range(0, len(keys), BATCH_SCHEDULES):
                if not await self._tick(schedules, keys[start : start + BATCH_SCHEDULES]):
                    return
                await asyncio.sleep(0)
            if schedules.needs_listing:
                return

    async def _tick(self, schedules: ShardSchedules, keys: Sequence[bytes]) -> bool:
        """Returns whether the shard may take another batch."""
        if not self._is_current(schedules):
            return False
        shards = self._shards
        replica = schedules.replica
        shard = shards.admit(Operation(kind=TXN, shard_id=replica.shard_id), has_key=False)
        if isinstance(shard, Reply) or replica.holds.pause is not None:
            return False
        now_ms = queue_time_ms(shards, replica)
        refusal = shard.gate.no_takes or shard.gate.no_space
        payloads: dict[bytes, bytes] = {}
        for key in keys:
            txn = schedules.plan(key, now_ms, stores_errors=refusal is None)
            if txn is None:
                continue
            if refusal is None:
                payloads[key] = RequestRules.txn_entry(now_ms, shard.state.epoch, key, "", txn.SerializeToString(), 0)
            else:
                schedules.postpone(key, refusal.message, now_ms + REFUSED_MS)
        if not payloads:
            return True
        outcomes = await self._propose(replica, list(payloads.values()))
        for key, outcome in zip(payloads, outcomes, strict=True):
            if not isinstance(outcome, Committed) or outcome.result.kind is TxnKind.SHARD_MOVED:
                return False
            if outcome.result.kind is TxnKind.LOCKED:
                schedules.postpone(key, "a transaction has locked its rows", now_ms + LOCKED_MS)
            elif outcome.result.kind is not TxnKind.DONE:
                schedules.postpone(key, "the table refuses its rows", now_ms + REFUSED_MS)
        return True

    async def _propose(self, replica: Replica, payloads: Sequence[bytes]) -> list[Outcome]:
        decided: asyncio.Future[list[Outcome]] = asyncio.get_running_loop().create_future()

        def done(outcomes: list[Outcome]) -> None:
            if not decided.cancelled():
                decided.set_result(outcomes)

        self._shards.groups.propose_many_with(replica.group, payloads, done, self._shards.deadlines.default_ms)
        return await decided
