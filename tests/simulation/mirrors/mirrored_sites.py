"""Two in-process clusters, of which one mirrors the other."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import pytest
from flotta_cluster.values import value_of
from flotta_coordinator.core.state import ClusterState
from flotta_proto.flotta import txn_pb2
from flotta_proto.flotta.mirror_pb2 import CopyMirrorRequest
from flotta_proto.flotta.mirror_pb2_grpc import MirrorsStub
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.txn_pb2_grpc import FunctionsStub, TransactionsStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_sim.disk_image import ProcessImage
from flotta_sim.observed import InvariantChecker
from flotta_sim.rpc import TOKEN

from tests.simulation.calm_cluster import CalmCluster, small_cluster
from tests.simulation.calm_site import CalmSite
from tests.simulation.cluster.coordinator_requests import order
from tests.simulation.worlds.cluster.sites.mirrored import difference, lasting_rows, rows_of

KEYS = [b"key %d" % number for number in range(12)]


class Sites:
    """Rome, and Paris, which mirrors `default` once `begin` is called."""

    def __init__(self, rome: CalmCluster) -> None:
        self.rome = rome

    def begin(self, **sizes: int) -> None:
        self.paris = CalmSite(self.rome, "default", **sizes)
        self.address = self.paris.world.gateways[0].address
        self.until(lambda: any(status.whole for status in self.statuses()))

    def until(self, holds: Any) -> None:
        self.rome.world.pass_until(lambda: "" if holds() else f"the mirrors report {self.statuses()}", "not there")

    def until_equal(self) -> None:
        self.until(lambda: not difference(self.rome.world, self.paris.world))

    def until_problem(self, problem: str) -> None:
        self.until(lambda: any(status.problem == problem for status in self.statuses()))

    def statuses(self) -> list[Any]:
        return [status for one in self.paris.world.gateways if one.mirrors for status in one.mirrors.statuses()]

    def put(self, key: bytes, value: bytes = b"v", address: str = "") -> int:
        request = kv.PutRequest(key=key, value=value)
        answer = self.rome.call(KvGatewayStub, "Put", request, timeout=30, address=address)
        assert answer.status.code == kv.Status.OK, answer
        return int(answer.version)

    def put_all(self, value: bytes) -> None:
        for key in KEYS:
            self.put(key, value)

    def promote(self, *, unsafe: bool = False) -> None:
        self.rome.wait(6_000)  # until the coordinators have a report
        self.rome.run(self.paris.promote("default", unsafe=unsafe))
        self.until(lambda: self.paris.is_promoted("default"))

    def cut(self) -> None:
        for gateway in self.paris.world.gateways:
            self.rome.world.world.network.part(gateway.number, self.rome.world.gateways[0].number)

    def heal(self) -> None:
        """By then Rome has forgotten its changes."""
        self.forget_changes()
        self.rome.world.world.network.heal()

    def forget_changes(self) -> None:
        self.rome.wait(1_000)
        for node in self.rome.world.storages:
            for replica in node.table:
                history = node.table.histories.of(replica.group)
                history.evict(history.size)

    def order_copy(self, name: str = "default") -> None:
        self.ask_paris("Copy", CopyMirrorRequest(table_id=self.table(name).table_id, by_operator=True))

    def ask_paris(self, method: str, request: Any, stub: Any = MirrorsStub) -> Any:
        channel = self.rome.channel(self.paris.world.coordinators[0].address, TOKEN)
        return self.rome.run(getattr(stub(channel), method)(request, timeout=10, metadata=channel.metadata))

    def table(self, name: str) -> Any:
        """The record of a table in Paris; None if there is none."""
        return self.paris.world.map_rules.newest.table_named(name)

    def kept(self, name: str) -> list[Any]:
        """The kept tables of a mirror, oldest first."""
        tables = self.paris.world.map_rules.newest.tables.values()
        return [table for table in tables if table.kept and table.kept.name == name and not table.dropping]

    def values_of(self, table: Any) -> dict[bytes, bytes]:
        return {key: row[0] for key, row in rows_of(self.paris.world, table).items()}

    def disks(self, world: Any = None) -> dict[Any, ProcessImage]:
        """Of Rome, unless `world` is another site."""
        world = world or self.rome.world
        return {node: ProcessImage(node, random.Random(1)) for node in (*world.coordinators, *world.storages)}

    def restart(self, disks: dict[Any, ProcessImage] | None = None, settle_ms: int = 8_000) -> None:
        """Restart all of Rome, perhaps from older disks."""
        self._restart(self.rome.world, disks or {}, InvariantChecker(self.rome.world.world.scheduler))
        self.rome.wait(settle_ms)

    def restart_paris(self, disks: dict[Any, ProcessImage] | None = None) -> None:
        """Restart all of Paris, perhaps from older disks. Returns once its coordinators have a leader."""
        world = self.paris.world
        coordination = InvariantChecker(world.world.scheduler)
        coordination.on_applied = world.map_rules.applied
        world.map_rules.newest = ClusterState()
        self._restart(world, disks or {}, coordination)
        self.until(world.leader)
        world.map_rules.newest = world.leader().state()

    def _restart(self, world: Any, disks: dict[Any, ProcessImage], coordination: InvariantChecker) -> None:
        processes = [*world.coordinators, *world.storages, *world.gateways]
        for node in processes:
            node.on_crash = None
            if node.alive:
                node.crash(power=True, why="the site restarts")
        self.rome.wait(1_000)
        shards = InvariantChecker(world.world.scheduler)
        for node, image in disks.items():
            node.observer = coordination if node in world.coordinators else shards
            image.start_on(node)
        for node in processes:
            node.start()

    def reshard(self, count: int) -> None:
        order(self.rome, OperatorStub, "SetShardCount", SetShardCountRequest(table="default", num_shards=count))
        self.rome.wait(8_000)

    def rows(self) -> dict[bytes, Any]:
        return lasting_rows(self.paris.world)["default"]


@pytest.fixture(name="sites")
def sites_fixture(request: pytest.FixtureRequest) -> Iterator[Sites]:
    with small_cluster(shards=getattr(request, "param", 1)) as cluster:
        yield Sites(cluster)


def writes(prefix: str) -> list[tuple[Any, str, Any]]:
    """A write of each kind. Each would have another outcome the second time."""

    def context(name: str) -> kv.RequestContext:
        return kv.RequestContext(request_id=prefix + name)

    once = kv.WriteOptions(require_idempotency=True)
    absent = kv.WriteOptions(require_idempotency=True, if_not_exists=True)
    add = txn_pb2.Txn(success=[txn_pb2.Step(add=txn_pb2.AddStep(key=b"counter", number=1))])
    call = txn_pb2.Invocation(function="transfer", arguments=[value_of(one) for one in (b"a", b"b", 5, b"log")])
    return [
        (KvGatewayStub, "Put", kv.PutRequest(ctx=context("put"), key=b"k", value=b"paid", options=once)),
        (KvGatewayStub, "Put", kv.PutRequest(ctx=context("rejected"), key=b"k", options=absent)),
        (KvGatewayStub, "Delete", kv.DeleteRequest(ctx=context("delete"), key=b"k", options=once)),
        (TransactionsStub, "Commit", txn_pb2.CommitRequest(table="default", ctx=context("txn"), txn=add)),
        (FunctionsStub, "Call", txn_pb2.CallRequest(table="default", ctx=context("call"), call=call)),
    ]


def outcomes(sites: Sites, requests: list[tuple[Any, str, Any]], address: str = "") -> list[Any]:
    answers = [sites.rome.call(*request, timeout=30, address=address) for request in requests]
    fields = ("version", "results", "result")
    return [(answer.status.code, *(getattr(answer, name, None) for name in fields)) for answer in answers]


def copy_of(sites):
    return sites.paris.world.map_rules.newest.default_table.mirror.copy


def values(sites):
    """Of `KEYS` at the mirror."""
    requests = (kv.GetRequest(key=key) for key in KEYS)
    return {sites.rome.call(KvGatewayStub, "Get", request, address=sites.address).kv.value for request in requests}
