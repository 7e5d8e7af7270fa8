"""What an operator and a program do at the source of the mirrors. Each step is retried until the source accepts it."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

import grpc.aio
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_coordinator.core.state import ClusterState, OperationStatus
from flotta_proto.flotta import indexes_pb2, kv_tables_pb2, tables_pb2, txn_pb2
from flotta_proto.flotta.indexes_pb2_grpc import IndexesStub
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.operator_pb2 import DrainNodeRequest, SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_sim.checkers import LivenessViolation
from flotta_sim.rpc import TOKEN
from flotta_storage.core.shard_state import Stage
from flotta_storage.replicas.replica_table import Replica

from tests.simulation.calm_cluster import CalmCluster
from tests.simulation.mirrors.mirrored_sites import Sites

SHARD_COUNTS = (1, 2, 3, 4)
RESHARD_MS_MAX = 120_000

STAGES: tuple[Callable[[Replica], bool], ...] = (
    lambda replica: replica.open_split() is not None,
    lambda replica: replica.has_history(),
    lambda replica: (state := replica.state()) is not None and state.stage is Stage.SEALED,
    lambda replica: (merge := replica.open_merge()) is not None and merge.whole,
)
"""Of a split or a merge, at which a process may fail or a disk be copied."""


class Source:
    def __init__(self, calm: CalmCluster, sites: Sites, rng: random.Random) -> None:
        self._calm = calm
        self._cluster = calm.world
        self._sites = sites
        self._rng = rng
        self._count = calm.world.world.transcript.count
        self.shards = calm.world.profile.shards  # of `default`
        self.has_restarted = False
        self.last_values: dict[bytes, bytes] = {}  # that were put into `default`

    # -- processes ------------------------------------------------------------------------------------------------

    def restart(self) -> None:
        if self._rng.random() < 0.6:
            self.restart_site()
            return
        node = self.stop_a_node()
        self._cluster.pass_ms(self._rng.randrange(3_000))
        node.start()

    def stop_a_node(self) -> Any:
        node = self._rng.choice(self._cluster.storages)
        node.on_crash = None  # the nemesis would restart it
        node.crash(power=self._rng.random() < 0.5, why="restart")
        self.has_restarted = True
        return node

    def restart_site(self, disks: dict[Any, Any] | None = None) -> None:
        self._sites.restart(disks, settle_ms=0)
        self.has_restarted = True

    def move_replicas(self) -> None:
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

    # -- shards ---------------------------------------------------------------------------------------------------

    def reshard(self) -> None:
        shards = self.shards
        if self.begin_reshard() and self._rng.random() < 0.4:
            self._count("reshards_interrupted")
            self.restart()
        self.finish_reshard()
        self._count("merges_after_restarts", self.has_restarted and self.shards % shards != 0)

    def begin_reshard(self) -> bool:
        """Returns True once a replica is at a random stage, and False if the change has ended without that."""
        count = self._rng.choice([count for count in SHARD_COUNTS if count != self.shards])
        return self.reshard_until(count, self._rng.choice(STAGES))

    def reshard_until(self, count: int, is_at_stage: Callable[[Replica], bool]) -> bool:
        self._request("SetShardCount", SetShardCountRequest(table=DEFAULT_TABLE, num_shards=count))
        for _ in range(RESHARD_MS_MAX):
            if any(is_at_stage(replica) for node in self._cluster.storages if node.alive for replica in node.table):
                return True
            if self._settled_shards() == count:
                return False
            self._cluster.pass_ms(1)
        raise LivenessViolation(f"the source does not get {count} shards")

    def finish_reshard(self) -> None:
        self._cluster.pass_until(lambda: "" if self._settled_shards() else "it continues", "the reshard has not ended")
        self.shards = self._settled_shards()

    def _settled_shards(self) -> int:
        """The shard count of `default`; 0 while it changes, or no coordinator leads."""
        leader = self._cluster.leader()
        return 0 if leader is None else settled_shards(leader.state())

    # -- tables and rows ------------------------------------------------------------------------------------------

    def table_id(self, name: str) -> str:
        """Empty if there is no such table."""
        self._cluster.pass_until(lambda: "" if self._cluster.leader() else "none", "no coordinator leads")
        table = self._cluster.leader().state().table_named(name)
        return "" if table is None else table.table_id

    def begin_creation(self, name: str) -> None:
        async def create() -> None:
            with suppress(grpc.aio.AioRpcError):  # `create` repeats it
                await TablesStub(self._calm.channel()).Create(self._creation(name), timeout=5)

        self._calm.begin(create())

    def create(self, name: str, shards: int = 1) -> None:
        self._until_answered(TablesStub, "Create", self._creation(name, shards))

    def _creation(self, name: str, shards: int = 1) -> tables_pb2.CreateTableRequest:
        factor = self._cluster.profile.factor
        return tables_pb2.CreateTableRequest(name=name, num_shards=shards, replication_factor=factor, token=name)

    def create_index(self, table: str, name: str, *, unique: bool) -> None:
        index = {"name": name, "fields": [{"path": "n", "type": "INT"}], "unique": unique}
        self._until_answered(IndexesStub, "Create", indexes_pb2.CreateIndexRequest(table=table, index=index))

    def commit(self, table: str, puts: dict[bytes, bytes], deleted: Iterable[bytes]) -> None:
        """One transaction, which may span shards."""
        steps = [txn_pb2.Step(put=txn_pb2.PutStep(key=key, value=value)) for key, value in puts.items()]
        steps += [txn_pb2.Step(delete=txn_pb2.DeleteStep(key=key)) for key in deleted]
        request = txn_pb2.CrossShardRequest(tables=[{"name": table, "txn": txn_pb2.Txn(success=steps)}])
        self._write("Commit", request, (kv.Status.OK,), CrossShardStub)

    def drop(self, name: str) -> None:
        request = tables_pb2.DropTableRequest(table_id=self.table_id(name))
        self._until_answered(TablesStub, "Drop", request, lambda: not self.table_id(name))

    def put(self, keys: list[bytes], table: str = DEFAULT_TABLE) -> None:
        for key in keys:
            self.put_value(key, b"%d" % self._rng.getrandbits(32), table)

    def put_value(self, key: bytes, value: bytes, table: str = DEFAULT_TABLE) -> int:
        """Returns the version."""
        request = kv_tables_pb2.PutRequest(table=table, put=kv.PutRequest(key=key, value=value))
        if table == DEFAULT_TABLE:
            self.last_values[key] = value
        return int(self._write("Put", request, (kv.Status.OK,)).version)

    def delete(self, keys: list[bytes]) -> None:
        for key in keys:
            request = kv_tables_pb2.DeleteRequest(table=DEFAULT_TABLE, delete=kv.DeleteRequest(key=key))
            self._write("Delete", request, (kv.Status.OK, kv.Status.NOT_FOUND))

    def _write(self, method: str, request: Any, codes: tuple[int, ...], stub: Any = KvStub) -> Any:
        answers = []

        def trouble() -> str:
            with suppress(grpc.aio.AioRpcError):
                answers.append(self._calm.call(stub, method, request))
                if answers[-1].status.code in codes:
                    return ""
            return f"its last answer is {answers[-1:]}"

        self._cluster.pass_until(trouble, "the source takes no writes")
        return answers[-1]

    def _until_answered(self, stub: Any, method: str, request: Any, is_done: Callable[[], bool] = bool) -> None:
        def trouble() -> str:
            try:
                self._calm.call(stub, method, request, timeout=10)
            except grpc.aio.AioRpcError as error:
                return "" if is_done() else str(error.details())
            return ""

        self._cluster.pass_until(trouble, f"{method} is refused")

    def _request(self, method: str, request: Any) -> None:
        channel = self._calm.channel(self._cluster.coordinators[0].address, TOKEN)
        call = getattr(OperatorStub(channel), method)

        def trouble() -> str:
            try:
                answer = self._calm.run(call(request, timeout=10, metadata=channel.metadata))
            except grpc.aio.AioRpcError as error:
                return str(error.details())
            return "" if answer.success else answer.message

        self._cluster.pass_until(trouble, f"{method} is refused")


def settled_shards(state: ClusterState) -> int:
    table = state.tables[DEFAULT_TABLE]
    is_running = any(operation.status is OperationStatus.RUNNING for operation in state.operations.values())
    is_settled = not is_running and not state.splitting() and len(state.shards_of(DEFAULT_TABLE)) == table.num_shards
    return table.num_shards if is_settled else 0
