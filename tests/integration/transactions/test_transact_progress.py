"""`transact` against a real cluster: contention at hot keys, scans of several shards, and request ids."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from flotta import AlreadyExistsError, Client, InvalidArgumentError, outside_transaction

from tests.harness.cluster.whole_cluster import running_in_thread

NAMES = (f"table-{number}" for number in itertools.count())


@pytest.fixture(scope="module")
def connect(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("cluster"), nodes=1, backup_dir=None) as (loop, cluster):
        loop.run(cluster.create(1, 1))
        yield lambda: Client(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=30_000)


@pytest.fixture
def table(connect):
    with connect() as client:
        client.create_table(name := next(NAMES), shards=4)
        yield client.table(name, int)


def test_clients_queue_at_a_hot_account(connect, table):
    runs = []

    def work(number):
        with connect() as client:
            for _ in range(10):
                client.table(table._calls.table).transact(
                    lambda t: (runs.append(number), t.increment("hot", -1), t.increment(f"account:{number}"))
                )

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(work, range(8)))
    assert [entry.value for entry in table.scan()] == [10] * 8 + [-80]
    assert len(runs) < 3 * 80


def test_plain_writer_does_not_starve_a_transaction(table):
    written, is_over = threading.Semaphore(0), threading.Event()

    def write():
        while not is_over.is_set():
            table.put("hot", 1)
            written.release()

    def lose_to_any_put(t):
        t.get("hot")
        while written.acquire(blocking=False):
            pass
        _ = written.acquire(timeout=0.1) and written.acquire(timeout=0.1)
        t.put("hot", 2), t.put("winner", 1)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            table.transact(lose_to_any_put)
        finally:
            is_over.set()
    assert writer.result() is None and table.get("winner").value == 1


@pytest.mark.parametrize("options", [{}, {"limit": 9, "reverse": True}])
def test_scan_of_all_shards_has_no_phantoms(table, options):
    for count, key in enumerate(("row:a", "row:b", "row:c", "row:d")):  # one in each shard
        seen = []

        def store_count(t, key=key, seen=seen):
            seen.append(len(t.scan("row:", **options)))
            if len(seen) == 1:
                with outside_transaction():
                    table.put(key, 1)
            t.put("count", seen[-1])

        table.transact(store_count)
        assert seen == [count, count + 1] and table.get("count").value == count + 1
    assert table.transact(lambda t: [entry.key for entry in t.scan(limit=2)]) == [b"count", b"row:a"]


def test_scan_beyond_the_limit_is_reported(table, monkeypatch):
    monkeypatch.setattr("flotta._core.transactions.txn_accesses.SCANNED_ROWS_MAX", 3)
    table.put_many(dict.fromkeys("abcd", 1))
    with pytest.raises(InvalidArgumentError, match=f"a scan covers all 4 shards of table {table._calls.table}.*10000"):
        table.transact(lambda t: t.put("count", len(t.scan())))


@pytest.mark.parametrize("stock", [1, 5])
def test_retry_with_a_request_id_returns_the_first_result(connect, table, stock):
    def buy(t):
        if (left := t.increment("stock", -1)) < 0:
            raise LookupError("sold out")
        t.put(f"order:{left}", 1)
        return {"left": left, "price": (1.5, b"EUR")}

    table.put("stock", stock)
    first = table.transact(buy, request_id="order-7")
    with connect() as other:
        assert other.table(table._calls.table, int).transact(buy, request_id="order-7") == first
    assert (table.get("stock").value, table.count("order:")) == (stock - 1, 1)


def test_concurrent_calls_with_one_request_id_commit_once(table):
    def add(number):
        return table.transact(lambda t: t.put(f"row:{number}", number) or number, request_id="once")

    with ThreadPoolExecutor(6) as pool:
        (winner,) = set(pool.map(add, range(6)))
    assert [entry.value for entry in table.scan()] == [winner]


def test_request_id_stays_unused_after_an_error_or_a_conflict(table):
    with pytest.raises(ZeroDivisionError):
        table.transact(lambda t: 1 / 0, request_id="id")
    with pytest.raises(InvalidArgumentError, match="of type object, cannot be kept"):
        table.transact(lambda t: t.put("k", 7) or object(), request_id="id")

    def lose_once(t):
        if (number := t.increment("k")) == 1:
            with outside_transaction():
                table.put("k", 10)
        return number

    assert table.transact(lose_once, request_id="id") == table.get("k").value == 11


def test_explicit_commit_is_not_applied_twice(table):
    after_commit = []

    def add(t):
        t.increment("k")
        after_commit.append(t.table("default").commit())

    table.transact(add, request_id="id")
    with pytest.raises(AlreadyExistsError, match="has already committed"):
        table.transact(add, request_id="id")
    assert (after_commit, table.get("k").value) == ([True], 1)
