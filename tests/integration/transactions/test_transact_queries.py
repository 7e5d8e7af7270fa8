"""Index queries in `transact`, against a real cluster."""

import asyncio
import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest
from flotta import (
    AsyncClient,
    Client,
    DecodeError,
    DuplicateError,
    IndexField,
    InvalidArgumentError,
    NoIndexError,
    outside_transaction,
)
from flotta._sync.commits import cross_shard

from tests.harness.cluster.whole_cluster import running_in_thread

NAMES = (f"table-{number}" for number in itertools.count())


@dataclass
class Booking:
    room: str
    day: int
    guest: str = ""


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("cluster"), nodes=1, backup_dir=None) as (loop, cluster):
        loop.run(cluster.create(1, 1))
        yield f"127.0.0.1:{cluster.gateway.port}"


@pytest.fixture(scope="module")
def client(address):
    with Client(address, timeout_ms=30_000) as client:
        yield client


def new_table(client, fields=("room", "day"), *, unique=False, strict=None, **options):
    name = next(NAMES)
    client.create_table(name, **options)
    table = client.table(name, Booking)
    table.create_index("by_room", fields, unique=unique, strict=strict)
    return table


def name_of(table):
    return table._calls.table


@pytest.fixture(scope="module")
def tables(client):
    return {shards: new_table(client, shards=shards) for shards in (1, 8)}


@pytest.fixture(params=[1, 8], ids=["one shard", "eight shards"])
def bookings(request, tables):
    table = tables[request.param]
    table.delete_range(everything=True)
    return table


def results_of_runs(table, query, meanwhile, **options):
    """What `query` returns in each run of a transaction that writes. `meanwhile` follows the query of the first."""
    results = []

    def function(t):
        results.append(query(t))
        if len(results) == 1:
            with outside_transaction():
                meanwhile()
        t.put("written", Booking("other", 0))

    table.transact(function, **options)
    return results


def count_blue(t):
    return t.index("by_room").count("blue")


def test_queries_return_what_they_do_outside(bookings):
    bookings.put_many({f"b{day}": Booking("blue", day) for day in range(5)} | {"r": Booking("red", 1)})
    index = bookings.index("by_room")
    ranges = [{}, {"start": 1, "end": 4}, {"start": 2, "end": 2}, {"reverse": True, "limit": 2}, {"limit": 9}]
    expected = [list(index.scan("blue", **options)) for options in ranges]

    def read(t):
        index = t.index("by_room")
        scans = [index.scan("blue", **options) for options in ranges]
        return scans, index.count(prefix="r"), index.get("red", 1).value, index.get("red", 2)

    assert bookings.transact(read) == (expected, 1, Booking("red", 1), None)


CHANGES = {
    "insert": (lambda table: table.put("new", Booking("blue", 2)), [1, 2]),
    "move in": (lambda table: table.put("r", Booking("blue", 2)), [1, 2]),
    "move out": (lambda table: table.put("b", Booking("red", 2)), [1, 0]),
    "update": (lambda table: table.put("b", Booking("blue", 1, "ann")), [1, 1]),
    "delete": (lambda table: table.delete("b"), [1, 0]),
    "clear": (lambda table: table.delete_range(everything=True, count=False), [1, 0]),
    "another room": (lambda table: table.put("new", Booking("red", 2)), [1]),
}


@pytest.mark.parametrize("change", CHANGES)
def test_only_a_change_in_the_range_is_a_conflict(bookings, change):
    apply, counts = CHANGES[change]
    bookings.put_many({"b": Booking("blue", 1), "r": Booking("red", 1)})
    assert results_of_runs(bookings, count_blue, lambda: apply(bookings)) == counts


@pytest.mark.parametrize(
    ("reverse", "key", "day", "firsts"),
    [
        (False, "l", 3, [b"m", b"l"]),
        (False, "m0", 3, [b"m"]),
        (False, "m", 3, [b"m", b"m"]),
        (True, "o", 7, [b"n", b"o"]),
        (True, "m9", 7, [b"n"]),
        (True, "n", 7, [b"n", b"n"]),
    ],
)
def test_a_limit_covers_the_range_up_to_its_last_row(bookings, reverse, key, day, firsts):
    bookings.put_many({"m": Booking("blue", 3), "n": Booking("blue", 7)})

    def first_key(t):
        return t.index("by_room").scan("blue", limit=1, reverse=reverse)[0].key

    assert results_of_runs(bookings, first_key, lambda: bookings.put(key, Booking("blue", day))) == firsts


def test_a_limit_that_is_not_reached_covers_the_whole_range(bookings):
    bookings.put("m", Booking("blue", 3))

    def count(t):
        return len(t.index("by_room").scan("blue", limit=2))

    assert results_of_runs(bookings, count, lambda: bookings.put("z", Booking("blue", 9))) == [1, 2]


def test_a_query_of_several_pages_commits(bookings):
    bookings.put_many({f"b{day}": Booking("blue", day) for day in range(2_100)})

    def count(t):
        return count_blue(t), len(t.index("by_room").scan("blue", limit=1_500))

    assert results_of_runs(bookings, count, lambda: bookings.delete("b2099")) == [(2_100, 1_500), (2_099, 1_500)]


def test_get_raises_for_duplicates_only_if_they_still_exist(bookings):
    bookings.put_many({key: Booking("blue", 1) for key in "abc"})
    with pytest.raises(DuplicateError, match="b'a' and b'b' both match"):
        bookings.transact(lambda t: t.index("by_room").get("blue", 1))

    def get(t):
        try:
            return t.index("by_room").get("blue", 1).key
        finally:
            with outside_transaction():
                bookings.delete_range(start="b", everything=True)

    assert bookings.transact(get) == b"a"


def test_a_decode_error_of_a_replaced_row_is_a_conflict(client, bookings):
    raw = client.table(name_of(bookings))
    raw.put("b", json.dumps({"room": "blue", "day": 1, "guest": 5}))
    with pytest.raises(DecodeError):
        bookings.transact(lambda t: t.index("by_room").scan("blue"))

    def scan(t):
        try:
            return t.index("by_room").scan("blue")
        finally:
            with outside_transaction():
                raw.delete("b")

    assert bookings.transact(scan) == []


def test_a_query_of_another_table_may_follow_a_write(client, bookings):
    counts = []

    def store_count(t):
        t.put("count", "?")
        counts.append(count_blue(t.table(bookings)))
        with outside_transaction():
            bookings.put("b", Booking("blue", 1)) if len(counts) == 1 else None
        t.put("count", str(counts[-1]))

    client.transact(store_count)
    assert (counts, client.get("count").value) == ([0, 1], b"1")


@pytest.mark.parametrize("across", [False, True], ids=["same table", "other table"])
def test_one_of_32_clients_books_the_room_and_none_fails(address, bookings, across):
    """In the other table, each client also writes a row of its own."""
    together = threading.Barrier(32)

    def try_to_book(number):
        with Client(address, timeout_ms=30_000) as own:
            runs = itertools.count()

            def book(t):
                is_free = t.index("by_room").count("blue", 1) == 0
                if next(runs) == 0:
                    together.wait(30)
                if is_free:
                    t.put(f"booking:{number}", Booking("blue", 1))
                if across:
                    t.table("default").put(f"tried:{number}", "")
                return is_free

            return own.table(name_of(bookings), Booking).transact(book)

    with ThreadPoolExecutor(32) as pool:
        assert sum(pool.map(try_to_book, range(32))) == 1
    assert bookings.count() == 1


def test_clients_queue_when_every_call_changes_the_range(address, bookings):
    def work(number):
        def book_next_day(t):
            day = count_blue(t)
            t.put(f"{number}:{day}", Booking("blue", day))

        with Client(address, timeout_ms=30_000) as own:
            for _ in range(3):
                own.table(name_of(bookings), Booking).transact(book_next_day)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(work, range(8)))
    assert sorted(entry.value.day for entry in bookings.scan()) == list(range(24))


def test_plain_writer_does_not_starve_a_transaction(bookings):
    written = threading.Semaphore(0)
    is_over = threading.Event()

    def write():
        for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
            bookings.put(f"b{number % 16}", Booking("blue", 1))
            written.release()

    def lose_to_any_put(t):
        count_blue(t)
        while written.acquire(blocking=False):
            pass
        _ = written.acquire(timeout=0.1) and written.acquire(timeout=0.1)
        t.put("winner", Booking("red", 1))

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            bookings.transact(lose_to_any_put)
        finally:
            is_over.set()
    assert writer.result() is None and bookings.get("winner") is not None


@pytest.mark.parametrize("read", [count_blue, lambda t: len(t.scan("b"))], ids=["query", "scan"])
def test_a_run_that_writes_nothing_passes_its_own_reservation(client, tables, monkeypatch, read):
    def recording(method, message, *others, **options):
        if "CrossShard" in method.path:
            tickets.append((method.path.rpartition("/")[2].removesuffix("Queried"), message.ticket))
        return exchange(method, message, *others, **options)

    def lose_twice(t):
        if (count := read(t)) < 2:
            with outside_transaction():
                bookings.put(f"b{count}", Booking("blue", 1))
            t.put("written", Booking("red", 1))

    bookings = tables[8]
    bookings.delete_range(everything=True)
    tickets = []
    exchange = client._calls.cluster.exchange
    monkeypatch.setattr(client._calls.cluster, "exchange", recording)
    bookings.transact(lose_twice)
    ticket = next(ticket for method, ticket in tickets if method == "Reserve")
    assert [sent for method, sent in tickets if method == "Commit"] == [0, 0, ticket]


def test_a_function_that_only_reads_finishes_on_its_snapshot(bookings):
    days = itertools.count()

    def count_twice(t):
        before = count_blue(t)
        day = next(days)
        with outside_transaction():
            bookings.put(f"b{day}", Booking("blue", day))
        return before, len(t.index("by_room").scan("blue", limit=99))

    before, after = bookings.transact(count_twice)
    assert before == after == bookings.count() - 1


def test_a_request_id_returns_the_first_result(bookings):
    def count():
        return results_of_runs(bookings, count_blue, lambda: bookings.put("b", Booking("blue", 1)), request_id="first")

    assert count() == [0, 1]

    def book(t):
        day = count_blue(t)
        t.put(f"day{day}", Booking("blue", day))
        return day

    assert [bookings.transact(book, request_id=request_id) for request_id in "aab"] == [1, 1, 2]


def test_a_dropped_index_fails_the_transaction(client):
    table = new_table(client, shards=2)
    with pytest.raises(NoIndexError):
        results_of_runs(table, count_blue, lambda: table.drop_index("by_room"))
    assert table.count() == 0


def test_an_index_that_is_created_again_is_a_conflict(client):
    table = new_table(client, shards=2)

    def replace_index():
        table.drop_index("by_room")
        table.create_index("by_room", ["room", "day"])

    assert results_of_runs(table, count_blue, replace_index) == [0, 0]


def test_a_list_index_counts_a_row_for_each_item(client):
    name = next(NAMES)
    client.create_table(name, shards=2)
    table = client.table(name)
    table.create_index("by_label", [IndexField("labels", str, is_list=True)])
    table.put_many({"a": '{"labels": ["x", "y", "z"]}', "b": '{"labels": ["y"]}'})
    runs = []

    def read(t):
        index = t.index("by_label")
        runs.append((index.count(), [entry.key for entry in index.scan(limit=2)]))
        t.put("c", "{}")

    table.transact(read)
    assert runs == [(4, [b"a", b"a"])]


def test_a_tag_confines_a_query_to_its_shard_and_jobs_may_precede_it(client):
    table = new_table(client, ("$tag", "room"), shards=4, tags=True)
    queue = client.queue("mail", table=name_of(table))

    def count(t):
        t.enqueue(queue, b"sent")
        return t.index("by_room").count("{ritz}", "blue")

    assert results_of_runs(table, count, lambda: table.put("{ritz}:1", Booking("blue", 1))) == [0, 1]
    assert results_of_runs(table, count, lambda: table.put("{savoy}:1", Booking("blue", 1))) == [1]
    assert queue.stats().ready == 2


def test_a_tag_confines_the_lookup_of_the_deciding_table_to_its_shard(client, monkeypatch):
    hotels = new_table(client, ["$tag", "room"], shards=4, tags=True)
    asked_keys = []
    get_request = cross_shard.GetRequest

    def record_key(*, key, **options):
        asked_keys.append(key)
        return get_request(key=key, **options)

    monkeypatch.setattr(cross_shard, "GetRequest", record_key)
    client.transact(lambda t: t.put("rooms", str(t.table(hotels).index("by_room").count("{ritz}"))))
    assert client.get("rooms").value == b"0"
    assert asked_keys == [b"{ritz}"]


def test_a_duplicate_from_an_outdated_query_is_a_conflict(client, bookings):
    guests = new_table(client, ("room",), unique=True)
    runs = []

    def register(t):
        runs.append(count_blue(t))
        if len(runs) == 1:
            with outside_transaction():
                bookings.put("b", Booking("blue", 1))
                guests.put("ann", Booking("blue", 1))
        if not runs[-1]:
            t.table(guests).put("bob", Booking("blue", 1))

    bookings.transact(register)
    assert runs == [0, 1]
    with pytest.raises(DuplicateError):
        bookings.transact(lambda t: (count_blue(t), t.table(guests).put("bob", Booking("blue", 1))))


@pytest.mark.parametrize(
    ("bounds", "counts"), [({}, [0, 1]), ({"start": 0}, [0])], ids=["valid field", "invalid field"]
)
def test_an_invalid_row_is_a_conflict_only_where_a_query_finds_it(client, bounds, counts):
    bookings = new_table(client, shards=2, strict=False)

    def put_invalid_row():
        with outside_transaction():
            client.table(name_of(bookings)).put("invalid", json.dumps({"room": "blue", "day": "today"}))

    assert results_of_runs(bookings, lambda t: t.index("by_room").count("blue", **bounds), put_invalid_row) == counts


def test_async_tasks_race_and_only_those_of_the_function_are_refused(address, bookings):
    async def book(t):
        free = await asyncio.gather(*(t.index("by_room").get("blue", day) for day in (1, 2)))
        if free == [None, None]:
            t.put(f"booking:{id(t)}", Booking("blue", 1))

    async def main():
        async with AsyncClient(address, timeout_ms=30_000) as own:
            table = own.table(name_of(bookings), Booking)
            index = table.index("by_room")
            *_, outside = await asyncio.gather(*(table.transact(book) for _ in range(4)), index.count("red"))
            assert (outside, await index.count("blue")) == (0, 1)

            async def forget_await(t):
                assert t.index("by_room").count("blue")

            with (
                pytest.warns(RuntimeWarning, match="never awaited"),
                pytest.raises(InvalidArgumentError, match=r"count\(\) was not awaited"),
            ):
                await table.transact(forget_await)
            with pytest.raises(InvalidArgumentError, match=r"Use t\.index"):
                await table.transact(lambda _: index.count("blue"))

    asyncio.run(main())
