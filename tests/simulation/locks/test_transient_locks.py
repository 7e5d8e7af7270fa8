"""The cluster's side of `client.lock`: its namespace, permissions, clean-up, restarts, older nodes and mirrors."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import grpc.aio
import pytest
from flotta_cluster.tables import namespace_rows
from flotta_cluster.tables.namespaces import LOCK_NAMESPACE
from flotta_proto.flotta import access_pb2
from flotta_proto.flotta.access_pb2_grpc import AccessStub
from flotta_proto.flotta.tables_pb2 import CreateNamespaceRequest, DropTableRequest
from flotta_proto.flotta.tables_pb2_grpc import NamespacesStub, TablesStub
from flotta_proto.primatomic.locks_pb2 import AcquireLockRequest, ReleaseLockRequest
from flotta_proto.primatomic.locks_pb2_grpc import HolderServiceStub, LockServiceStub
from flotta_runtime.security.credentials import digest_of
from flotta_runtime.security.method_access import token_metadata
from flotta_sim.rpc import TOKEN
from flotta_storage.core import keys
from flotta_storage.locks import released_claims
from flotta_storage.locks.lock_table import RELEASES_STORED_MAX

from tests.simulation.calm_cluster import CalmCluster, small_cluster
from tests.simulation.calm_site import CalmSite
from tests.simulation.locks.lock_programs import Program

TABLE = f"ns/{LOCK_NAMESPACE}"
SHARED_ROWS = [namespace_rows.RETIRED_KEY, namespace_rows.LOCK_COUNTER_KEY]


class Holder(Program):
    def __init__(self, cluster: CalmCluster, claim: str, token: str = "") -> None:
        super().__init__(cluster, LOCK_NAMESPACE)
        self.claim, self.token = claim, token

    async def wait(self, key: str, **fields: Any) -> Any:
        """The fencing token, or the code and text of the error."""
        metadata = [("primatomic-session", self.session), ("primatomic-claim", self.claim)]
        metadata += [("authorization", f"Bearer {self.token}")] if self.token else []
        request = AcquireLockRequest(namespace=self.namespace, key=key, **fields)
        stub = HolderServiceStub(self.cluster.channel(self.address))
        try:
            return (await stub.AcquireTransientLock(request, timeout=60, metadata=metadata)).token
        except grpc.aio.AioRpcError as error:
            return f"{error.code().name}: {error.details()}"


@pytest.fixture
def cluster() -> Iterator[CalmCluster]:
    with small_cluster() as cluster:
        yield cluster


def exists(cluster: CalmCluster) -> bool:
    return cluster.world.map_rules.newest.table_named(TABLE) is not None


def rows(cluster: CalmCluster) -> list[bytes]:
    (replica,) = [replica for replica in cluster.world.storages[0].table if replica.shard_id.startswith("t")]
    stored = replica.machine.view().scan(*map(keys.data_key, namespace_rows.LOCK_BOUNDS))
    return [key.removeprefix(keys.DATA_PREFIX) for key, _ in stored]


def restart(cluster: CalmCluster) -> None:
    node = cluster.world.storages[0]
    node.crash(power=True, why="the test")
    node.start()
    cluster.wait(3_000)


def test_released_or_abandoned_lock_leaves_nothing_behind(
    cluster: CalmCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(released_claims, "RELEASED_TTL_MS", 5_000)
    first, second = Holder(cluster, "first"), Holder(cluster, "second")
    racing = [first.begin(), Holder(cluster, "crashes").begin("order:7")]  # both find no namespace
    cluster.wait(3_000)
    assert all(task.result() > 0 for task in racing)
    waiting = second.begin()
    restart(cluster)
    assert first.release() is True
    cluster.wait(1_500)
    assert waiting.result() > racing[0].result() and second.release() is True
    assert len(rows(cluster)) == len(SHARED_ROWS) + 4, "the abandoned lock, its holder, and two releases"
    cluster.wait(12_000)
    assert rows(cluster) == SHARED_ROWS
    restart(cluster)
    assert second.release() is True, "a retry is recognised, though the lock is gone and the leader is new"
    assert Holder(cluster, "never held it").release() == "NOT_FOUND"


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("stage", ["held", "waiting", "not arrived"])
def test_late_acquisition_does_not_take_a_released_lock(cluster: CalmCluster, stage: str, restarts: bool) -> None:
    late, first = Holder(cluster, "late"), Holder(cluster, "first")
    assert first.acquire("jobs" if stage == "waiting" else "other") > 0
    if stage != "not arrived":
        assert bool(late.acquire(timeout_ms=50)) == (stage == "held")
    late.release()
    first.release()
    if restarts:
        for number in range(RELEASES_STORED_MAX + 1):  # the lock's row forgets the release
            other = Holder(cluster, f"other-{number}")
            assert other.acquire() > 0 and other.release() is True
        restart(cluster)
    assert late.acquire().startswith("FAILED_PRECONDITION: this claim on the lock 'jobs' was released")
    assert Holder(cluster, "next").acquire(timeout_ms=0) > 0


def test_acquisition_right_behind_its_release_is_refused(cluster: CalmCluster) -> None:
    """The release is still in the log."""
    late = Holder(cluster, "late")
    assert late.acquire() > 0
    cluster.begin(late.ask(LockServiceStub, "ReleaseLock", ReleaseLockRequest(namespace=LOCK_NAMESPACE, key="jobs")))
    assert "was released" in late.acquire()


def test_closed_cluster_needs_only_the_grant_named_in_the_error(cluster: CalmCluster) -> None:
    def access(method: str, request: Any) -> None:
        stub = AccessStub(cluster.channel(cluster.world.coordinators[0].address))
        cluster.run(getattr(stub, method)(request, timeout=5, metadata=token_metadata(TOKEN)))
        cluster.wait(300)

    def grant(name: str, **fields: Any) -> None:
        access("Grant", access_pb2.GrantRequest(name=name, grant=access_pb2.Grant(**fields)))

    for name in ("cron", "shop"):
        access("Create", access_pb2.CreateRequest(name=name, digest=digest_of(name)))
    grant("shop", scope="ALL_TABLES", right="WRITE")
    for scope in ("ALL_TABLES", "CLUSTER"):
        grant("anonymous", scope=scope, right="NONE")
    for token in ("", "wrong"):
        assert Holder(cluster, "unknown", token).acquire().startswith("UNAUTHENTICATED")
    assert not exists(cluster)

    cron = Holder(cluster, "cron", "cron")
    refusal = cron.acquire()
    assert refusal.startswith("PERMISSION_DENIED") and f"flotta credential grant cron write --table {TABLE}" in refusal
    assert rows(cluster) == []
    grant("cron", table=TABLE, right="WRITE")
    assert cron.acquire() > 0
    assert Holder(cluster, "shop", "shop").acquire(timeout_ms=0) == 0, "credentials share the locks"


def test_a_credential_that_creates_the_namespace_does_not_own_it(cluster: CalmCluster) -> None:
    def call(stub: Any, method: str, request: Any) -> None:
        bound = getattr(stub(cluster.channel(cluster.world.coordinators[0].address)), method)
        cluster.run(bound(request, timeout=30, metadata=token_metadata(TOKEN)))

    call(AccessStub, "Create", access_pb2.CreateRequest(name="first", digest=digest_of("first")))
    call(AccessStub, "Grant", access_pb2.GrantRequest(name="first", grant={"scope": "CLUSTER", "right": "WRITE"}))
    call(NamespacesStub, "Create", CreateNamespaceRequest(name=LOCK_NAMESPACE, owner="first"))
    cluster.wait(1_000)
    assert exists(cluster) and Holder(cluster, "anonymous").acquire() > 0, "an owner would shut others out"


def test_a_dropped_namespace_is_created_again_and_no_other_is(cluster: CalmCluster) -> None:
    token, waiter = Holder(cluster, "first").acquire(), Holder(cluster, "waiter")
    waiting = waiter.begin()
    cluster.call(TablesStub, "Drop", DropTableRequest(name=TABLE), timeout=30)
    cluster.wait(2_000)
    assert waiting.result() == f"UNAVAILABLE: {TABLE} was dropped" and waiter.acquire() > token
    waiter.namespace = "app"
    assert waiter.acquire().startswith("INVALID_ARGUMENT: namespace")


def test_locks_move_to_a_second_site(cluster: CalmCluster) -> None:
    holder, rival = Holder(cluster, "holder"), Holder(cluster, "rival")
    site = CalmSite(cluster, "default")
    rival.address = site.world.gateways[0].address
    assert "take locks through a gateway of its source" in rival.acquire(), "it must not create a namespace of its own"
    token = holder.acquire(ttl_ms=60_000)
    cluster.world.pass_until(lambda: "" if site.world.map_rules.newest.table_named(TABLE) else TABLE, "no mirror")
    cluster.wait(300)
    assert "which has its locks" in rival.acquire()
    assert holder.keep_alive("jobs") == []
    cluster.run(site.promote(TABLE))
    cluster.world.pass_until(lambda: "" if site.is_promoted(TABLE) else TABLE, "not promoted")
    cluster.wait(1_500)
    assert rival.acquire(timeout_ms=0) == 0, "the old holder may still count on its lock"
    assert rival.acquire() > token and rival.release() is True
    assert rival.lock("DescribeLock", "jobs") == "NOT_FOUND"
