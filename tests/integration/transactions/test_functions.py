"""Operator-defined functions, called on a real cluster."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import flotta
import pytest
from flotta import Call, Client
from flotta._core.requests.retries import RetryPolicy
from flotta._sync.commits.transactions import _FUNCTIONS
from flotta_cluster.values import value_of
from flotta_proto.flotta import txn_pb2 as pb
from flotta_runtime.errors import StartupError
from flotta_storage.calls.functions import load

from tests.harness.cluster.whole_cluster import WholeCluster, running_in_thread
from tests.harness.loop_thread import LoopThread
from tests.harness.refusals import refused_for


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LoopThread, WholeCluster]]:
    settings = {"functions": "tests.harness.transactions.shop_functions", "function_ms": 1_000}
    options = {"nodes": 1, "backup_dir": None, "of_nodes": settings, "dead_after_ms": 4_000}
    with running_in_thread(tmp_path_factory.mktemp("cluster"), **options) as (loop, cluster):
        loop.run(cluster.create(2, 1))
        yield loop, cluster


@pytest.fixture(scope="module")
def client(cluster: tuple[LoopThread, WholeCluster]) -> Iterator[Client]:
    _, whole_cluster = cluster
    assert whole_cluster.gateway is not None
    with Client(f"127.0.0.1:{whole_cluster.gateway.port}", timeout_ms=20_000) as client:
        client.create_table("shop")
        yield client


def test_concurrent_calls_are_serializable(client: Client) -> None:
    shop = client.table("shop")
    shop.put("stock:pear", "80")
    with ThreadPoolExecutor(16) as pool:
        results = list(pool.map(lambda _: shop.call("reserve", "pear", 2), range(40)))
    assert sorted(result["left"] for result in results) == list(range(0, 80, 2))
    assert len({order["order"] for order in results}) == 40 == shop.count("order:")
    with pytest.raises(flotta.PreconditionFailedError, match="SOLD_OUT: there are only 0 of pear"):
        shop.call("reserve@1", "pear", 1)
    assert shop.call("total", b"stock:") == 0


@pytest.mark.parametrize(
    ("how", "says"),
    [
        ("loop", "took more than 1000 ms"),
        ("stubborn", "took more than 1000 ms"),
        ("raise", "raised KeyError: 'no more'"),
        ("surrogate", "raised ValueError: file . is bad"),
        ("exit", "raised SystemExit: 3"),
        ("nonsense", "object is not supported"),
        ("huge", "the limit is 524288"),
    ],
)
def test_misbehaving_function_affects_only_its_own_call(client: Client, how: str, says: str) -> None:
    shop = client.table("shop")
    shop.put("stock:fig", "1000")
    with ThreadPoolExecutor(4) as pool:
        others = [pool.submit(shop.call, "reserve", "fig", 1) for _ in range(4)]
        with pytest.raises(flotta.PreconditionFailedError, match=says):
            shop.call("misbehave@1", how)
        assert [other.result()["left"] for other in others]
    assert shop.get("trace") is None
    assert shop.call("misbehave", how) == f"{how} no more", "without a version it is the newest"


def test_constantly_conflicting_call_does_not_block_others(client: Client) -> None:
    shop = client.table("shop")
    shop.put("stock:kiwi", "100")
    over = threading.Event()

    def write() -> None:
        while not over.is_set():
            shop.put("stock:noise", "1")

    def count() -> None:
        while not over.is_set():
            with contextlib.suppress(flotta.FlottaError):
                shop.call("total", b"stock:", timeout_ms=1_000)

    with ThreadPoolExecutor(6) as pool:
        busy = [pool.submit(work) for work in (write, write, count, count)]
        try:
            assert [shop.call("reserve", "kiwi", 1)["left"] for _ in range(10)] == list(range(99, 89, -1))
        finally:
            over.set()
        for call in busy:
            call.result()


def test_retry_returns_the_first_result(client: Client) -> None:
    """Nothing is left of it by then."""
    shop = client.table("shop")
    shop.put("stock:plum", "1")
    call = pb.Invocation(function="reserve", arguments=[value_of("plum"), value_of(1)])
    request = pb.CallRequest(table="shop", call=call)
    request.ctx.request_id = "once"
    cluster = shop._calls.cluster

    def sent():
        return cluster.exchange(
            _FUNCTIONS["Call"], request, shop._calls.attempts(None), retry=RetryPolicy(changes=True)
        )

    answers = [sent(), sent()]
    assert answers[0].result == answers[1].result and answers[0].result.WhichOneof("value") == "map"
    request.ctx.request_id = "another"
    assert "SOLD_OUT" in sent().status.message


def test_batched_calls_each_get_their_own_result(client: Client) -> None:
    shop = client.table("shop")
    shop.put("stock:date", "5")
    wrong = [
        Call("sell"),
        Call("reserve", "date"),
        Call("misbehave@1", "raise"),
        Call("label", b"k" * 5_000, 1, key="k" * 5_000),
    ]
    with pytest.raises(flotta.BatchError, match=r"6 of 10 calls failed; calls\[2\]: .*SOLD_OUT") as caught:
        shop.call_many(
            [*[Call("reserve", "date", 2)] * 4, *wrong, Call("reserve", "date", 1), Call("total", b"stock:date")]
        )
    assert caught.value.effect is flotta.Effect.PARTIAL
    results = caught.value.results
    assert [order["left"] for order in (*results[:2], results[8])] == [3, 1, 0] and results[9] == 0
    says = ["SOLD_OUT"] * 2 + ["no function 'sell'", "takes 2 arguments", "KeyError: 'no more'", "key has 5000 bytes"]
    for error, text in zip(results[2:8], says, strict=True):
        assert isinstance(error, flotta.FlottaError) and text in str(error)
    assert shop.call_many([]) == []
    with pytest.raises(flotta.InvalidArgumentError, match="calls has 1001 entries; the limit is 1000"):
        shop.call_many([Call("total", b"x")] * 1_001)
    (no_table,) = client.table("none").call_many([Call("total", b"stock:")], return_errors=True)
    assert isinstance(no_table, flotta.NoTableError)


def test_large_results_are_split_across_responses(client: Client) -> None:
    """Each call is done once all the same."""
    shop = client.table("shop")
    results = shop.call_many([Call("label", b"big:%d" % number, 500_000) for number in range(40)], timeout_ms=60_000)
    assert {len(result) for result in results} == {500_000}
    assert [entry.value for entry in shop.scan("big:")] == [b"1"] * 40


def test_many_calls_find_their_shards(cluster: tuple[LoopThread, WholeCluster], client: Client) -> None:
    """Also while these split."""
    loop, whole_cluster = cluster
    client.create_table("labels", shards=2)
    labels = client.table("labels")
    keys = [b"label:%03d" % number for number in range(60)]
    for turn in (1, 2, 3):
        results = labels.call_many([Call("label", key, turn, key=key) for key in keys])
        assert results == [b"x" * turn] * 60
        if turn == 1:
            split = loop.run(whole_cluster.order("/admin/tables/labels/shards", num_shards=4))
    assert loop.run(whole_cluster.ended(split), 60)["status"] == "DONE"
    assert {entry.value for entry in labels.scan()} == {b"3"}


def test_invalid_calls_are_refused_with_a_reason(client: Client) -> None:
    shop = client.table("shop")
    with pytest.raises(flotta.InvalidArgumentError, match=r"there is no function 'sell'; there are .*reserve@1"):
        shop.call("sell")
    with pytest.raises(flotta.InvalidArgumentError, match="takes 2 arguments, not 1"):
        shop.call("reserve", "pear")
    with pytest.raises(flotta.InvalidArgumentError, match="float is not supported"):
        shop.call("reserve", "pear", 1.5)
    with pytest.raises(flotta.NoTableError):
        client.table("none").call("reserve", "pear", 1)
    with refused_for(flotta.ErrorReason.SEVERAL_SHARDS, flotta.InvalidArgumentError):
        client.call("total", b"stock:")


def test_invalid_function_module_fails_startup() -> None:
    for module, says in (
        ("no_such_module", "cannot be imported"),
        ("tests.harness.loop_thread", "flotta_embedded.registry"),
    ):
        with pytest.raises(StartupError, match=says):
            load(module, 1_000)
    assert load("", 1_000) is None


def test_long_queued_call_is_eventually_answered(client: Client) -> None:
    """Its gateway asks again in the meantime, and gets the answer of the first time."""
    shop = client.table("shop")
    with ThreadPoolExecutor(8) as pool:
        alone = pool.map(lambda _: shop.call("count_slowly", b"turns", 10), range(20))
        together = shop.call_many([Call("count_slowly", b"turns", 10)] * 20)
        assert sorted([*alone, *together]) == list(range(1, 41))
    with pytest.raises(flotta.PreconditionFailedError, match="nap@1 took more than 1000 ms"):
        shop.call("nap", 20)
    assert isinstance(
        shop.call_many([Call("nap", 20), Call("reserve", "x", 1)], return_errors=True)[0],
        flotta.PreconditionFailedError,
    )


def test_hung_function_blocks_no_caller_past_its_deadline(client: Client) -> None:
    """Nothing of its round is written, and others run once it has come back."""
    shop = client.table("shop")
    shop.put("stock:lime", "10")
    with ThreadPoolExecutor(3) as pool:
        hung = pool.submit(shop.call, "nap", 20, timeout_ms=500)
        time.sleep(0.1)
        behind = pool.submit(shop.call, "reserve", "lime", 1, timeout_ms=500)
        patient = pool.submit(shop.call, "reserve", "lime", 2, timeout_ms=20_000)
        for late in (hung, behind):
            with pytest.raises((flotta.UnavailableError, flotta.OutcomeUnknownError)):
                late.result()
        assert patient.result()["left"] == 8
    assert shop.get("napped") is None


def test_expired_calls_do_not_delay_others(client: Client) -> None:
    """Callers of both kinds are in every round."""
    shop = client.table("shop")
    until_s = time.monotonic() + 1

    def patient(_: int) -> int:
        done = 0
        while time.monotonic() < until_s:
            shop.call("count_slowly", b"patient", 1)
            done += 1
        return done

    def hasty(_: int) -> None:
        while time.monotonic() < until_s:
            with contextlib.suppress(flotta.UnavailableError, flotta.OutcomeUnknownError):
                shop.call("count_slowly", b"hasty", 1, timeout_ms=300)

    with ThreadPoolExecutor(50) as pool:
        late = [pool.submit(hasty, number) for number in range(10)]
        done = sum(pool.map(patient, range(40)))
        for call in late:
            call.result()
    entry = shop.get("patient")
    assert entry is not None and int(entry.value) == done
