"""The source of a mirror restarts, splits, merges and moves replicas while the link is cut, and overwrites every row.

It also forgets its changes, so only its term logs can show what has happened. The clocks are right. What must hold:

- Without a rollback, the mirror continues without an operator.
- After a rollback, it asks for one, and keeps every change that the source has lost.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

import grpc.aio
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_coordinator.core.state import ClusterState, OperationStatus
from flotta_proto.flotta.operator_pb2 import DrainNodeRequest, SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_sim.checkers import LivenessViolation, SafetyViolation
from flotta_sim.clock import stream
from flotta_sim.muted_logs import muted_logs
from flotta_sim.rpc import TOKEN
from flotta_storage.core.shard_state import Stage
from flotta_storage.replicas.replica_table import Replica

from tests.harness.sim.result import RunResult
from tests.simulation.calm_cluster import CalmCluster, small
from tests.simulation.mirrors.mirrored_sites import KEYS, Sites
from tests.simulation.worlds.cluster.mirrored import difference, quick_mirrors
from tests.simulation.worlds.cluster.world import ClusterWorld

SHARD_COUNTS = (1, 2, 3, 4)
RESHARD_MS_MAX = 120_000
WATCH_MS = 4_000  # how long a mirror that has stopped must keep its rows

STAGES: tuple[Callable[[Replica], bool], ...] = (
    lambda replica: replica.open_split() is not None,
    lambda replica: replica.has_history(),
    lambda replica: (state := replica.state()) is not None and state.stage is Stage.SEALED,
    lambda replica: (merge := replica.open_merge()) is not None and merge.whole,
)
"""Of a split or a merge, at which a process may fail or a disk be copied."""


class RollbackWorld:
    def __init__(self, cluster: ClusterWorld) -> None:
        self._cluster = cluster
        self._calm = CalmCluster(cluster)
        self._sites = Sites(self._calm)
        self._rng = stream(cluster.world.seed, "rollbacks/steps")
        self._count = cluster.world.transcript.count
        self._shards = cluster.profile.shards
        self._has_restarted = False  # since the link was cut

    def run(self) -> None:
        self._cluster.start_without_load()
        self._sites.begin()
        self._put(KEYS)
        self._until_equal()
        for _ in range(self._rng.randint(1, 2)):
            self._outage()
        self._rollback()

    def _outage(self) -> None:
        self._change_some_rows(self._rng.choice((self._put, self._delete)))
        self._until_equal()
        self._sites.cut()
        self._has_restarted = False
        self._change_source(self._rng.randint(2, 4))
        self._until_equal()
        self._count("outages_survived")

    def _rollback(self) -> None:
        disks = self._copy_disks()
        self._until_equal()
        is_deletion = self._rng.random() < 0.5
        lost = self._change_some_rows(self._delete if is_deletion else self._put)
        self._until_equal()
        self._count("lost_deletions" if is_deletion else "lost_puts")
        before = self._sites.rows()
        if stream(self._cluster.world.seed, "rollbacks/last change").random() < 0.4:
            self._reshard()  # after a merge, the mirror knows no last change
            self._until_equal()
            self._count("reshards_before_rollbacks")
        revision = max(replica.applied_revision() for node in self._cluster.storages for replica in node.table)
        self._sites.cut()
        self._restart_site(disks)
        self._finish_reshard()
        self._pass_revision(revision)
        self._change_source(self._rng.randint(0, 2))

        def check_rows() -> None:
            rows = self._sites.rows()
            has_leaders = not self._is_mirror_resharding()
            if changed := [key for key in lost if rows.get(key) != before.get(key) and (key in rows or has_leaders)]:
                raise SafetyViolation(f"the mirror took {changed} from a source that has lost their changes")

        def trouble() -> str:
            check_rows()
            return "" if self._problem_for_operator() else "it reports no rollback"

        self._cluster.pass_until(trouble, "the mirror has not stopped")
        self._cluster.pass_ms(WATCH_MS)
        check_rows()

    def _change_source(self, steps: int) -> None:
        """The link returns when no row and no change is left that the mirror knows."""
        for _ in range(steps):
            choices = (self._restart, self._restart, self._reshard, self._reshard, self._reshard, self._move_replicas)
            self._rng.choice(choices)()
            self._put(self._rng.sample(KEYS, self._rng.randrange(len(KEYS))))
        self._put(KEYS)
        self._sites.heal()

    def _copy_disks(self) -> dict[Any, Any]:
        if self._rng.random() < 0.6:
            return self._sites.disks()
        self._count("disks_from_reshards", self._begin_reshard())
        disks = self._sites.disks()
        self._finish_reshard()
        if self._rng.random() < 0.5:
            self._reshard()
        return disks

    # -- steps of the source --------------------------------------------------------------------------------------

    def _restart(self) -> None:
        if self._rng.random() < 0.6:
            self._restart_site()
            return
        node = self._rng.choice(self._cluster.storages)
        node.on_crash = None  # the nemesis would restart it
        node.crash(power=self._rng.random() < 0.5, why="restart")
        self._cluster.pass_ms(self._rng.randrange(3_000))
        node.start()
        self._has_restarted = True

    def _restart_site(self, disks: dict[Any, Any] | None = None) -> None:
        self._sites.restart(disks, settle_ms=0)
        self._has_restarted = True

    def _reshard(self) -> None:
        shards = self._shards
        if self._begin_reshard() and self._rng.random() < 0.4:
            self._count("reshards_interrupted")
            self._restart()
        self._finish_reshard()
        self._count("merges_after_restarts", self._has_restarted and self._shards % shards != 0)

    def _begin_reshard(self) -> bool:
        """Returns True once a replica is at a random stage, and False if the change has ended without that."""
        count = self._rng.choice([count for count in SHARD_COUNTS if count != self._shards])
        self._request("SetShardCount", SetShardCountRequest(table=DEFAULT_TABLE, num_shards=count))
        is_at_stage = self._rng.choice(STAGES)
        for _ in range(RESHARD_MS_MAX):
            if any(is_at_stage(replica) for node in self._cluster.storages for replica in node.table):
                return True
            if self._settled_shards() == count:
                return False
            self._cluster.pass_ms(1)
        raise LivenessViolation(f"the source does not get {count} shards")

    def _finish_reshard(self) -> None:
        self._cluster.pass_until(lambda: "" if self._settled_shards() else "it continues", "the reshard has not ended")
        self._shards = self._settled_shards()

    def _move_replicas(self) -> None:
        """The new replicas begin with snapshots."""
        if len(self._cluster.storages) == self._cluster.profile.factor:
            return
        name = self._rng.choice(self._cluster.storages).name
        self._request("DrainNode", DrainNodeRequest(node_id=name))

        def trouble() -> str:
            node = next(node for node in self._cluster.storages if node.name == name)
            return "it has replicas" if any(True for _ in node.table) else ""

        self._cluster.pass_until(trouble, f"{name} is not drained")
        self._request("DrainNode", DrainNodeRequest(node_id=name, cancel=True))

    # -- requests -------------------------------------------------------------------------------------------------

    def _change_some_rows(self, change: Callable[[list[bytes]], object]) -> list[bytes]:
        """Few enough that other shards have no change."""
        keys = self._rng.sample(KEYS, self._rng.randint(1, 3))
        change(keys)
        return keys

    def _pass_revision(self, revision: int) -> None:
        """Write until no shard gives the rollback away by its revision."""
        for key in KEYS:
            while self._write("Put", kv.PutRequest(key=key, value=b"again")) <= revision:
                pass

    def _put(self, keys: list[bytes]) -> None:
        for key in keys:
            self._write("Put", kv.PutRequest(key=key, value=b"%d" % self._rng.getrandbits(32)))

    def _delete(self, keys: list[bytes]) -> None:
        for key in keys:
            self._write("Delete", kv.DeleteRequest(key=key))

    def _write(self, method: str, request: Any) -> int:
        """Retries until the source has applied it. Returns the version."""
        answers = []

        def trouble() -> str:
            with suppress(grpc.aio.AioRpcError):
                answers.append(self._calm.call(KvGatewayStub, method, request))
                if answers[-1].status.code in (kv.Status.OK, kv.Status.NOT_FOUND):
                    return ""
            return f"its last answer is {answers[-1:]}"

        self._cluster.pass_until(trouble, "the source takes no writes")
        return int(getattr(answers[-1], "version", 0))

    def _request(self, method: str, request: Any) -> None:
        """Retries until the coordinators accept it."""
        channel = self._calm.channel(self._cluster.coordinators[0].address, TOKEN)
        call = getattr(OperatorStub(channel), method)

        def trouble() -> str:
            try:
                answer = self._calm.run(call(request, timeout=10, metadata=channel.metadata))
            except grpc.aio.AioRpcError as error:
                return str(error.details())
            return "" if answer.success else answer.message

        self._cluster.pass_until(trouble, f"{method} is refused")

    # -- what both sites show -------------------------------------------------------------------------------------

    def _settled_shards(self) -> int:
        """The source's shard count; 0 while it changes, or no coordinator leads."""
        leader = self._cluster.leader()
        return 0 if leader is None else _settled_shards(leader.state())

    def _is_mirror_resharding(self) -> bool:
        return not _settled_shards(self._sites.paris.world.map_rules.newest)

    def _problem_for_operator(self) -> str:
        return next((status.problem for status in self._sites.statuses() if status.only_unsafe), "")

    def _until_equal(self) -> None:
        """Also until the mirror has completed its copy, because equal rows may be left from the one before."""

        def trouble() -> str:
            if problem := self._problem_for_operator():
                raise LivenessViolation(f"the mirror has stopped without a rollback: {problem}")
            if not any(status.whole for status in self._sites.statuses()):
                return "it is copying"
            return difference(self._cluster, self._sites.paris.world)

        self._cluster.pass_until(trouble, "the mirror is not equal")


def _settled_shards(state: ClusterState) -> int:
    table = state.tables[DEFAULT_TABLE]
    is_running = any(operation.status is OperationStatus.RUNNING for operation in state.operations.values())
    is_settled = not is_running and not state.splitting() and len(state.shards) == table.num_shards
    return table.num_shards if is_settled else 0


def run_rollbacks(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    """Run one seed to its end, or to the step that broke something."""
    rng = stream(seed, "rollbacks/shape")
    nodes, factor = rng.choice(((1, 1), (2, 1), (2, 1), (3, 3)))
    profile = replace(small(shards=rng.choice(SHARD_COUNTS), nodes=nodes), seed=seed, factor=factor)
    with muted_logs(), quick_mirrors(seed):
        cluster = ClusterWorld(profile, echo)
        return cluster.run_to_result(RollbackWorld(cluster).run)
