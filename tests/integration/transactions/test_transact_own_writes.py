"""Queries and scans in `transact` that follow its writes, or have `AnyOf`, an offset or a limit, on a real cluster."""

import itertools
import random
from collections import Counter
from contextlib import suppress

import pytest
from flotta import AnyOf, Client, DuplicateError, IndexField, InvalidArgumentError, outside_transaction

from tests.harness.cluster.whole_cluster import running_in_thread

INDEXES = {
    "by_room": [IndexField("room", str), IndexField("day", int)],
    "by_guest": [IndexField("guests", str, is_list=True), IndexField("day", int)],
    "by_day": [IndexField("day", int), IndexField("guests", str, is_list=True)],
    "by_tag": ["$tag", IndexField("day", int)],
    "newest": [IndexField("room", str), "$created"],
}
NAMES = ["a", "a#", "b", "c"]


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("cluster"), nodes=1, backup_dir=None) as (loop, cluster):
        loop.run(cluster.create(1, 1))
        with Client(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=30_000) as client:
            client.create_table("bookings", shards=2, tags=True)
            for name, fields in INDEXES.items():
                client.table("bookings", dict).create_index(name, fields, strict=False)
            yield client


@pytest.fixture
def table(client):
    table = client.table("bookings", dict)
    table.delete_range(everything=True)
    return table


@pytest.fixture
def sent(client, monkeypatch):
    """The method's name and the message of each request."""
    requests = []
    exchange = client._calls.cluster.exchange

    def recording(method, message, *others, **options):
        requests.append((method.path.rpartition("/")[2], message))
        return exchange(method, message, *others, **options)

    monkeypatch.setattr(client._calls.cluster, "exchange", recording)
    return requests


def booking(room, day, *guests):
    return {"room": room, "day": day, "guests": list(guests)}


def keys_of(entries):
    return "".join(entry.key.decode() for entry in entries)


def results_of_runs(table, function, meanwhile=lambda: None):
    """The result of `function` in each run. `meanwhile` follows the first."""
    results = []

    def run(t):
        assert len(results) < 2, "the transaction conflicts with itself"
        results.append(function(t))
        if len(results) == 1:
            with outside_transaction():
                meanwhile()

    table.transact(run)
    return results


def write_randomly(writer, rng):
    key = f"{{{rng.choice(NAMES)}}}#{rng.randrange(4)}"
    choice = rng.random()
    if choice < 0.6:
        writer.put(key, booking(rng.choice(NAMES), rng.randrange(4), *rng.choices(NAMES, k=rng.randrange(4))))
    elif choice < 0.8:
        writer.update(key, lambda row: row | {"day": (row["day"] + 1) % 4})
    else:
        writer.delete(key)


def read_randomly(reader, rng, has_any_of):
    name = rng.choice(["by_room", "by_guest", "by_day", "by_tag"])
    domains = [range(4), NAMES] if name == "by_day" else [NAMES, range(4)]
    if name == "by_tag":
        domains[0] = [f"{{{tag}}}" for tag in NAMES]
    values = [
        AnyOf(rng.sample(domain, rng.randrange(4))) if has_any_of and rng.random() < 0.7 else rng.choice(domain)
        for domain in domains[: rng.choice((0, 1, 1, 2))]
    ]
    bounds = {}
    if len(values) < 2 and rng.random() < 0.4:
        bounds[rng.choice(("start", "end"))] = rng.choice(domains[len(values)])
    limit = rng.randrange(4) or None
    page = {"limit": limit, "offset": rng.randrange(3), "reverse": rng.random() < 0.5}
    return (
        [(entry.key, entry.value) for entry in reader.index(name).scan(*values, **bounds, **page)],
        reader.index(name).count(*values, **bounds, limit=limit),
        [(entry.key, entry.value) for entry in reader.scan(**page)],
    )


@pytest.mark.parametrize("has_any_of", [False, True])
def test_generated_reads_return_what_they_do_after_the_commit(table, has_any_of):
    def read(reader, seed):
        rng = random.Random(f"reads {seed}")
        return [read_randomly(reader, rng, has_any_of) for _ in range(3)]

    def write_and_read(t, seed):
        rng = random.Random(seed)
        for _ in range(2):
            for _ in range(rng.randrange(6)):
                write_randomly(t, rng)
            results = read(t, seed)
        return results

    for seed in range(15):
        assert results_of_runs(table, lambda t, seed=seed: write_and_read(t, seed)) == [read(table, seed)], seed


@pytest.mark.parametrize(
    ("key", "day", "results"),
    [("a", 1, ["x", "x"]), ("b", 9, ["x", "c"]), ("n", 0, ["x", "b"]), ("n", 5, ["x"]), ("c", 7, ["x"])],
    ids=["hidden row", "skipped row", "new row", "new row after the last", "row after the last"],
)
def test_commit_validates_stored_rows_up_to_the_last_result(table, key, day, results):
    table.put_many({"a": booking("blue", 1), "b": booking("blue", 2), "c": booking("blue", 6)})

    def second(t):
        t.delete("a")
        t.put("x", booking("blue", 4))
        return keys_of(t.index("by_room").scan("blue", limit=1, offset=1))

    assert results_of_runs(table, second, lambda: table.put(key, booking("blue", day))) == results


@pytest.mark.parametrize(("key", "results"), [("a", ["d", "d"]), ("c", ["d", "c"]), ("e", ["d"]), ("f", ["d"])])
def test_scan_validates_the_same_rows_as_a_query(table, key, results):
    table.put_many({stored: {} for stored in "abf"})

    def second(t):
        t.delete("a")
        t.put("d", {})
        return keys_of(t.scan(limit=1, offset=1))

    assert results_of_runs(table, second, lambda: table.put(key, {})) == results


@pytest.mark.parametrize(("day", "guest", "results"), [(3, "cy", ["ab", "an"]), (5, "cy", ["ab"]), (3, "dan", ["ab"])])
def test_any_of_validates_each_value_up_to_the_last_result(table, day, guest, results):
    table.put_many({"a": booking("blue", 2, "ann", "bob"), "b": booking("blue", 4, "bob", "ann")})

    def first_two(t):
        return keys_of(t.index("by_guest").scan(AnyOf(["ann", "bob", "cy"]), limit=2))

    assert results_of_runs(table, first_two, lambda: table.put("n", booking("blue", day, guest))) == results


def test_any_of_the_most_values_leaves_room_for_other_queries(table):
    table.put_many({f"{number:04}": booking(str(number % 1_000), number) for number in range(1_100)})
    rooms = AnyOf(map(str, range(1_000)))

    def read(t):
        index = t.index("by_room")
        results = keys_of(index.scan(rooms, reverse=True, limit=1)), t.index("newest").count(rooms), index.count("7")
        with pytest.raises(InvalidArgumentError, match=r"more than 3000 queries.*each value of an AnyOf"):
            index.count(rooms, limit=1)
        return results

    assert results_of_runs(table, read) == [("1099", 1_100, 2)]


def test_any_of_finishes_on_a_snapshot_despite_writers(table):
    days = itertools.count()

    def count(t):
        day = next(days)
        counted = t.index("by_room").count(AnyOf(["blue", "red"]))
        with outside_transaction():
            table.put(str(day), booking("red", day))
        return counted

    assert table.transact(count) == table.count() - 1


def test_loop_that_checks_and_writes_sends_each_put_and_lists_each_row_once(table, sent):
    table.put_many({f"b{day}": booking("blue", day) for day in range(40)})

    def move_all(t):
        while first := t.index("by_room").scan("blue", limit=1):
            t.put(first[0].key, booking("red", t.index("by_room").count("red")))

    table.transact(move_all)
    assert sum(len(message.rows) for method, message in sent if method == "Extract") == 40
    (commit,) = [message for method, message in sent if method == "Commit" and message.tables[0].queries]
    assert [len(query.keys) for query in commit.tables[0].queries] == [40, 0]
    assert [entry.value["day"] for entry in table.index("by_room").scan("red")] == list(range(40))


@pytest.mark.parametrize("writes", [False, True])
def test_repeated_query_with_another_result_is_a_conflict(table, writes):
    def count_twice(t):
        if writes:
            t.put("x", booking("red", 1))
        before = t.index("by_room").count("blue")
        if not before:
            with outside_transaction():
                table.put("a", booking("blue", 1))
        return before, t.index("by_room").count("blue")

    assert results_of_runs(table, count_twice) == [(0, 1), (1, 1)]


@pytest.mark.parametrize(("rows", "guests"), [(1_100, 1), (8, 200)], ids=["many rows", "many positions"])
def test_puts_that_exceed_one_request_are_all_seen(table, sent, rows, guests):
    def count(t):
        for number in range(rows):
            t.put(f"{number:01000}", booking("blue", 1, *map(str, range(guests))))
        assert t.index("by_guest").count() == rows * guests
        raise KeyError

    with suppress(KeyError):
        table.transact(count)
    assert Counter(method for method, _ in sent)["Extract"] == 2


def test_unique_index_shows_own_puts_and_still_refuses_duplicates(client):
    users = client.table("default", dict)
    users.create_index("by_mail", [IndexField("mail", str, ignore_case=True)], unique=True)
    users.put("old", {"mail": "ann"})

    def register(t, key, mail):
        if t.index("by_mail").get(mail) is None:
            t.put(key, {"mail": mail})

    users.transact(lambda t: (t.delete("old"), register(t, "a", "Ann"), register(t, "b", "ANN")))
    assert keys_of(users.scan()) == "a"
    with pytest.raises(DuplicateError, match="both match"):
        users.transact(lambda t: (t.put("c", {"mail": "ann"}), t.index("by_mail").get("ann")))
    with pytest.raises(DuplicateError):
        users.transact(lambda t: (t.put("c", {"mail": "ann"}), t.index("by_mail").count("ann")))
    assert keys_of(users.scan()) == "a"


def test_own_invalid_rows_and_counters_match_as_stored_ones_do(table):
    def read(reader):
        index = reader.index("by_room")
        return index.count(), index.count("blue"), index.count("blue", start=0)

    def write_and_read(t):
        t.table("bookings", int).increment("counter")
        t.put("a", booking("blue", "today"))
        return read(t)

    assert table.transact(write_and_read) == read(table) == (1, 1, 0)


def test_index_of_commit_times_sees_deletes_and_refuses_puts(table):
    table.put_many({"a": booking("blue", 1), "b": booking("blue", 1)})
    assert keys_of(table.transact(lambda t: t.delete("a") or t.index("newest").scan("blue"))) == "b"
    with pytest.raises(InvalidArgumentError, match=r"has the field \$created.*before the transaction's first put"):
        table.transact(lambda t: t.put("c", booking("blue", 1)) or t.index("newest").count("blue"))
    assert keys_of(table.scan()) == "b"


@pytest.mark.parametrize("read", [lambda t: t.index("by_room").scan("blue"), lambda t: t.scan()], ids=["query", "scan"])
def test_update_of_a_returned_row_needs_no_read_and_loses_no_write(table, sent, read):
    table.put_many({key: booking("blue", 1) for key in "abc"})

    def postpone(t):
        entries = read(t)
        sent.clear()
        days = [t.update(entry.key, lambda row: row | {"day": row["day"] + 1})["day"] for entry in entries]
        assert sent == []
        return days

    assert results_of_runs(table, postpone, lambda: table.put("b", booking("blue", 1) | {"paid": 1})) == [[2] * 3] * 2
    _, commit = sent[-1]
    keys = [compare.key for compare in commit.tables[0].txn.compares if not compare.HasField("range_end")]
    assert keys == [b"a"], "the shard of the first updated row must decide, and the others need no compare"
    assert table.get("b").value == booking("blue", 2) | {"paid": 1}


def test_counted_row_is_still_read_with_its_value(table, sent):
    table.put("a", booking("blue", 1))
    assert table.transact(lambda t: (t.index("by_room").count(), t.get("a").value)) == (1, booking("blue", 1))
    assert "Get" in [method for method, _ in sent]
