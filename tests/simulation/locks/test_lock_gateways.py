"""Locks when clients, gateways and leaders are disconnected: none is granted twice or orphaned, and waiters keep their
places."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from flotta_sim.clock import US_PER_MS

from tests.simulation.calm_cluster import CalmCluster, small_cluster
from tests.simulation.locks.lock_programs import Program

pytestmark = pytest.mark.slow

replicated = pytest.mark.parametrize("cluster", [3], indirect=True, ids=["3 nodes"])


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[CalmCluster]:
    with small_cluster(nodes=getattr(request, "param", 1), gateways=2) as cluster:
        yield cluster


@pytest.fixture
def program(cluster: CalmCluster) -> Program:
    program = Program(cluster, "app").open()
    for key in ("jobs", "other"):
        program.create(key)
    return program


def replicas(cluster: CalmCluster) -> list[tuple[Any, Any]]:
    """Of the namespace's shard, each with its node."""
    return [
        (node, replica) for node in cluster.world.storages for replica in node.table if replica.shard_id.startswith("t")
    ]


def leader(cluster: CalmCluster) -> tuple[Any, Any]:
    return next((node, replica) for node, replica in replicas(cluster) if node.backend.duties.leads(replica))


def hand_over(cluster: CalmCluster, to: Any) -> None:
    """Let another node lead; none restarts."""
    target = next(replica.replica for node, replica in replicas(cluster) if node is to)
    for _ in range(20):
        node, replica = leader(cluster)
        if node is to:
            return
        node.backend.duties.transfer(replica, target)
        cluster.wait(300)
    raise AssertionError(f"{to.name} does not lead")


@replicated
def test_reelected_leader_knows_locks_granted_by_other_leaders(cluster: CalmCluster, program: Program) -> None:
    first, _ = leader(cluster)
    cluster.wait(3_000)
    hand_over(cluster, next(node for node, _ in replicas(cluster) if node is not first))
    program.claim = "holder"
    token = program.acquire()
    waits = program.another().begin()
    cluster.wait(1_500)
    hand_over(cluster, first)
    for _ in range(4):
        cluster.wait(500)
        assert program.put(b"v", token) == "k" and not waits.done()
    assert program.keep_alive("jobs") == []


def test_claim_lasts_while_any_gateway_knows_its_client(cluster: CalmCluster, program: Program) -> None:
    program.claim = "mine"
    token, waits = program.acquire(), program.another().begin()
    program.gateway = 1
    for _ in range(10):
        cluster.wait(2_500)
        assert program.keep_alive("jobs") == []
    assert program.put(b"v", token) == "k" and not waits.done()
    cluster.wait(12_500)
    assert waits.done()


def test_client_sees_its_lock_after_switching_gateways(cluster: CalmCluster, program: Program) -> None:
    anchor, holder, waiter = program.another("anchor"), program.another("holder", 1), program.another("waiter")
    assert anchor.acquire("other") and holder.acquire()  # so both gateways send periodic full reports
    waits = waiter.begin()
    waits.cancel()
    waiter.gateway = 1
    waits = waiter.begin()
    for _ in range(5):
        cluster.wait(2_500)
        assert anchor.keep_alive("other") == holder.keep_alive("jobs") == [] and not waits.done()
    assert holder.release() is True
    cluster.wait(100)
    assert waits.result() > 0


def test_claim_released_at_another_gateway_stays_released(cluster: CalmCluster, program: Program) -> None:
    anchor, holder, waiter = program.another("anchor"), program.another("holder", 1), program.another("waiter")
    assert anchor.acquire("other")
    cluster.wait(3_000)
    assert holder.acquire()
    cluster.wait(2_000)
    waiter.begin().cancel()
    waiter.gateway = 1
    assert waiter.acquire(timeout_ms=100) == 0 and waiter.release() is True
    cluster.wait(6_500)  # the first gateway has sent a full report meanwhile
    assert holder.release() is True and program.another(gateway=1).acquire(timeout_ms=500)


@replicated
@pytest.mark.parametrize("after_us", [500, 2_000, 4_000])
def test_an_acquisition_that_is_cancelled_at_once_leaves_no_lock(
    cluster: CalmCluster, program: Program, after_us: int
) -> None:
    program.claim = "cancelled"
    task, scheduler = cluster.begin(program.wait("jobs")), cluster.world.world.scheduler
    scheduler.run_until(scheduler.now_us + after_us)
    assert not task.done()
    task.cancel()
    waits = program.another(gateway=1).begin()
    for _ in range(14):
        cluster.wait(1_000)
        program.lock("DescribeLock", "jobs")  # so the first gateway is heard all the time
    assert waits.done()


@replicated
def test_waiter_that_retries_during_failover_keeps_its_place(cluster: CalmCluster, program: Program) -> None:
    program.claim = "holder"
    assert program.acquire()
    ones = [program.another(f"waits-{number}") for number in range(3)]
    tasks = [program.begin() for program in ones]
    cluster.wait(500)
    leader(cluster)[0].crash(power=False, why="another is to lead")
    cluster.wait(200)
    tasks[0].cancel()
    tasks[0] = ones[0].begin()
    cluster.wait(6_000)
    assert program.keep_alive("jobs") == [] and program.release() is True
    cluster.wait(1_500)
    assert [task.done() for task in tasks] == [True, False, False]


@pytest.mark.parametrize("gateway", [0, 1], ids=["beside others", "alone"])
@pytest.mark.parametrize("release_after_ms", [0, 3_500])
def test_killed_waiter_soon_loses_its_place(
    cluster: CalmCluster, program: Program, gateway: int, release_after_ms: int
) -> None:
    assert program.acquire()
    killed = program.another("killed", gateway).begin()
    waits = program.another("next").begin()
    killed.cancel()
    cluster.wait(release_after_ms)
    assert program.release() is True
    cluster.wait(3_600 - release_after_ms)
    assert waits.done() and waits.result() > 0


@pytest.mark.parametrize("gateway", [0, 1])
def test_waiter_that_reconnects_at_once_keeps_its_place(cluster: CalmCluster, program: Program, gateway: int) -> None:
    assert program.acquire()
    first = program.another("first")
    broken = first.begin()
    second_waits = program.another("second").begin()
    broken.cancel()
    cluster.wait(900)
    first.gateway = gateway
    first_waits = first.begin()
    cluster.wait(5_000)
    assert program.release() is True
    cluster.wait(100)
    assert first_waits.done() and not second_waits.done()


@pytest.mark.parametrize("holder_gateway", [0, 1])
def test_holder_keeps_its_lock_when_a_late_copy_of_its_request_breaks_off(
    cluster: CalmCluster, program: Program, holder_gateway: int
) -> None:
    holder = program.another("holder", holder_gateway)
    token = holder.acquire()
    waits = program.another("next").begin()
    holder.gateway = 0
    network = cluster.world.world.network
    network.split([node.number for node in cluster.world.storages])
    holder.begin().cancel()
    cluster.wait(100)
    network.heal()
    cluster.wait(8_000)
    assert holder.put(b"v", token) == "k" and not waits.done()


def test_reconnected_gateway_learns_of_new_locks(cluster: CalmCluster, program: Program) -> None:
    keys = [f"key-{number}" for number in range(6)]
    for key in keys:  # the gateway has seen some
        program.create(key)
        before, after = program.another(f"a-{key}", 1), program.another(f"b-{key}")
        assert before.acquire(key)
        waits = after.begin(key)
        assert before.release(key) is True
        cluster.wait(50)
        assert waits.result() and after.release(key) is True
    holders = [program.another(f"c-{key}", 1) for key in keys]
    assert all(program.acquire(key) for program, key in zip(holders, keys, strict=True))
    tasks = [program.another().begin(key) for key in keys]

    def advance(times: int) -> None:
        for _ in range(times):
            cluster.wait(2_400)
            assert not any(program.keep_alive(key) for program, key in zip(holders, keys, strict=True))

    cluster.world.world.network.split([cluster.world.gateways[0].number])
    advance(5)
    cluster.world.world.network.heal()
    advance(2)
    for holder, key in zip(holders, keys, strict=True):
        assert holder.release(key) is True
    cluster.wait(3_000)
    assert all(isinstance(task.result(), int) and task.result() for task in tasks)


def test_retried_release_is_idempotent(program: Program) -> None:
    program.claim = "once"
    assert program.acquire() and program.release() is True
    program.gateway = 1
    assert program.release() is True
    program.claim = "never"
    assert program.release() == "FAILED_PRECONDITION"


def test_duplicate_claim_name_is_refused_and_keeps_the_lock(cluster: CalmCluster, program: Program) -> None:
    program.claim = "worker"
    token = program.acquire()
    assert program.acquire("other") == program.another("worker").acquire("other") == "FAILED_PRECONDITION"
    cluster.wait(100)
    assert program.put(b"v", token) == "k"


def test_a_claim_whose_unnoticed_grant_has_expired_gets_the_lock_again(cluster: CalmCluster, program: Program) -> None:
    slow, rival = program.another("slow"), program.another("rival")
    assert program.acquire() and slow.acquire(timeout_ms=100, ttl_ms=300) == 0
    assert program.release() is True  # `slow` has kept its place, and gets the lock between two requests
    token = rival.acquire()
    waits = slow.begin(ttl_ms=300)
    assert not waits.done() and rival.release() is True
    cluster.wait(100)
    assert waits.done() and waits.result() > token


def test_a_heartbeat_does_not_confirm_a_claim_that_only_waits(cluster: CalmCluster, program: Program) -> None:
    waiter = program.another("waiter")
    assert program.acquire() and waiter.acquire(timeout_ms=100) == 0
    assert waiter.keep_alive("jobs", renew=False) == ["waiter"]


def test_clients_without_a_session_are_refused_by_default(
    cluster: CalmCluster, program: Program, capsys: pytest.CaptureFixture[str]
) -> None:
    unnamed = program.another()
    unnamed.session = ""
    unnamed.create("data", "CreateRWLock")
    answers = [unnamed.acquire(), unnamed.release(), unnamed.keep_alive("jobs")]
    answers += [unnamed.lock("AcquireRWLock", "data"), unnamed.release("data", "ReleaseRWLock")]
    assert answers == ["INVALID_ARGUMENT"] * 5
    assert "set locks_need_session = false" in capsys.readouterr().out
    assert unnamed.lock("DescribeLock", "jobs").token == 0
    assert program.acquire() > 0 and program.release() is True


def test_waiter_survives_a_long_idle_wait(cluster: CalmCluster, program: Program) -> None:
    """A wait of minutes, over which nothing is said but by the gateway."""
    program.claim = "holder"
    assert program.acquire()
    waits = program.another().begin(timeout_ms=50_000)
    until_us = cluster.world.world.scheduler.now_us + 45_000 * US_PER_MS
    while cluster.world.world.scheduler.now_us < until_us:
        cluster.wait(3_000)
        assert program.keep_alive("jobs") == [] and not waits.done()
    assert program.release() is True
    cluster.wait(100)
    assert waits.result() > 0
