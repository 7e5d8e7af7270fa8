"""Every call that takes a range refuses bounds that would widen it by mistake, and spares the rows of queues."""

from datetime import UTC, date, datetime, timedelta

import flotta
import pytest
from flotta import InvalidArgumentError, key
from flotta._sync.scans import Pager

from tests.harness.cluster.whole_cluster import running_in_thread

pytestmark = pytest.mark.slow
DAYS = [date(2027, 1, 1) + timedelta(days=age) for age in range(4)]
MIDNIGHTS = [datetime(day.year, day.month, day.day, tzinfo=UTC) for day in DAYS]
TENANTS = ("east", "north", "west")


def _in_snapshot(read):
    def call(table, **bounds):
        with table.snapshot() as view:
            return read(view, **bounds)

    return call


def _removed(delete):
    def call(table, **bounds):
        before = table.count()
        delete(table, **bounds)
        return before - table.count()

    return call


READS = {
    "scan": lambda table, **bounds: len(list(table.scan(**bounds))),
    "reverse scan": lambda table, **bounds: len(list(table.scan(**bounds, reverse=True, page_size=1))),
    "page": lambda table, **bounds: len(table.scan(**bounds).page(100).entries),
    "count": lambda table, **bounds: table.count(**bounds),
    "snapshot scan": _in_snapshot(lambda view, **bounds: len(list(view.scan(**bounds)))),
    "snapshot count": _in_snapshot(lambda view, **bounds: view.count(**bounds)),
    "t.scan": lambda table, **bounds: len(table.transact(lambda t: t.scan(**bounds))),
    "conditional scan": lambda table, **bounds: len(table.conditional().scan(**bounds).commit().results[0]),
    "conditional count": lambda table, **bounds: table.conditional().count(**bounds).commit().results[0],
    "rewrite": lambda table, **bounds: table.rewrite(lambda value: value, **bounds).scanned,
}
DELETES = {
    "delete_range": lambda table, **bounds: table.delete_range(**bounds),
    "uncounted delete_range": _removed(lambda table, **bounds: table.delete_range(**bounds, count=False)),
    "conditional delete": lambda table, **bounds: table.conditional().delete_range(**bounds).commit().results[0],
}
CALLS = READS | DELETES
"""Each returns the number of rows that it has reached."""


@pytest.fixture(scope="module")
def tables(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("ranges"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(1, 1))
        address = f"127.0.0.1:{whole.gateway.port}"
        with flotta.Client(address, timeout_ms=20_000) as client:
            client.create_table("one", shards=1, tags=True)
            client.create_table("three", shards=3, tags=True)
            client.create_table("untagged", shards=1)
        yield address


@pytest.fixture
def client(tables):
    with flotta.Client(tables, timeout_ms=20_000) as client:
        yield client


def filled(client, name, keys):
    table = client.table(name, int)
    table.delete_range(everything=True, count=False)
    table.put_many(dict.fromkeys(keys, 1))
    return table


def table_for(client, call, keys):
    """A conditional commit needs one shard."""
    return filled(client, "one" if call.startswith("conditional") else "three", keys)


def refuses(call, table, message, **bounds):
    before = table.count(everything=True)
    with pytest.raises(InvalidArgumentError, match=message):
        CALLS[call](table, **bounds)
    assert table.count(everything=True) == before


@pytest.mark.parametrize("call", CALLS)
def test_bounds_stay_within_the_prefix_and_the_tag(client, call):
    table = table_for(client, call, [key(day, tag=tenant) for day in DAYS for tenant in TENANTS])
    north = key(tag="north")
    for side in ("start", "end"):
        refuses(call, table, "does not begin with the prefix", prefix=north, **{side: key(DAYS[1])})
        refuses(call, table, r"other tags.*prefix=b'\{s:north#\}'", **{side: key(DAYS[1], tag="north")})
        refuses(call, table, "other tags", prefix="events:", **{side: "events:{north}1"})
    refuses(call, table, "only one of start and end has a tag", start=key(DAYS[0]), end=key(DAYS[1], tag="north"))
    assert CALLS[call](table, prefix=north, end=key(DAYS[1], tag="north")) == 1
    assert CALLS[call](table, start=key(DAYS[1], tag="west"), end=b"\xff") == 3


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize(("stored", "given"), [(DAYS, MIDNIGHTS), (MIDNIGHTS, DAYS), ([1, 2, 3, 4], "1234")])
def test_bound_of_another_type_is_refused(client, call, stored, given):
    table = table_for(client, call, [key("day", part, 7, tag="north") for part in stored])
    start, end = (key("day", part, tag="north") for part in given[1:3])
    north = key(tag="north")
    refuses(call, table, "keys sort by type", prefix=north, start=start)
    refuses(call, table, "keys sort by type", prefix=north, end=end)
    refuses(call, table, "keys sort by type", start=start, end=end)
    refuses(call, table, "keys sort by type", prefix=north, end=key("day", given[2], 7, tag="north"))
    assert CALLS[call](table, prefix=north, end=key("day", stored[2], tag="north")) == 2


@pytest.mark.parametrize("call", CALLS)
def test_both_bounds_select_one_type_among_other_kinds_of_rows(client, call):
    events = [key("ann", time) for time in MIDNIGHTS]
    table = table_for(client, call, [key("ann", "profile"), key("bob", "profile"), *events])
    refuses(call, table, "pass prefix=b's:ann#t:'", prefix=key("ann"), end=events[2])
    assert CALLS[call](table, start=key("bob", MIDNIGHTS[0]), end=key("bob", MIDNIGHTS[2])) == 0
    assert CALLS[call](table, start=events[0], end=events[2]) == 2


@pytest.mark.parametrize("call", CALLS)
def test_prefix_that_the_error_names_selects_a_type_without_rows(client, call):
    table = table_for(client, call, [key("ann", 7)])
    bounds = {"start": key("ann", DAYS[0]), "end": key("ann", DAYS[2])}
    refuses(call, table, "pass prefix=b's:ann#d:'", **bounds)
    assert CALLS[call](table, prefix=b"s:ann#d:", **bounds) == 0


def test_reads_with_confirmed_bounds_take_one_request(client, monkeypatch):
    table = filled(client, "three", [key(day, tag=tenant) for day in DAYS[:2] for tenant in TENANTS])
    requests = []
    send = Pager._send
    monkeypatch.setattr(Pager, "_send", lambda *arguments: requests.append(1) or send(*arguments))

    def requests_of(call, tenant, day):
        requests.clear()
        READS[call](table, prefix=key(tag=tenant), start=key(day, tag=tenant))
        return len(requests)

    assert requests_of("scan", "east", DAYS[1]) == 1
    assert requests_of("scan", "east", DAYS[3]) == 2
    assert requests_of("scan", "west", DAYS[3]) == requests_of("count", "north", DAYS[0]) == 1


@pytest.mark.parametrize("call", DELETES)
def test_deletion_needs_a_prefix_both_bounds_or_everything(client, call):
    table = table_for(client, call, [key(day) for day in DAYS])
    for bounds in ({}, {"start": key(DAYS[1])}, {"end": key(DAYS[1])}):
        refuses(call, table, "everything=True", **bounds)
    refuses(call, table, "end is empty", end="", everything=True)
    refuses(call, table, "keys sort by type", end=key(MIDNIGHTS[1]), everything=True)
    assert DELETES[call](table, end=key(DAYS[1]), everything=True) == 1
    assert DELETES[call](table, everything=True) == 3


def test_rewrite_resumes_across_tags(client):
    table = filled(client, "three", [key(day, tag=tenant) for day in DAYS for tenant in TENANTS])
    assert table.rewrite(abs, start=flotta.RewriteProgress().next_key).scanned == 12
    next_key = table.rewrite(abs, key(tag="east")).next_key
    assert table.rewrite(abs, start=next_key).scanned == 8


def test_braces_in_binary_keys_are_no_tag(client):
    table = filled(client, "untagged", [b"\x90{a}", b"\x91"])
    assert table.count(start=b"\x90{a}") == 2


@pytest.mark.parametrize("call", CALLS)
def test_rows_of_queues_are_spared(client, call):
    table = table_for(client, call, ["!a", "!q|", "order"])
    queue = client.queue("mail", table=table.name)
    queue.put_many(["1", "2"])
    assert CALLS[call](table, prefix="!") == 2
    table.put_many({"!a": 1, "!q|": 1})
    assert CALLS[call](table, **({"end": "z", "everything": True} if call in DELETES else {})) == 3
    assert len(queue.peek()) == 2


def test_counts_and_conditions_beside_queues(client):
    table = filled(client, "one", [])
    client.queue("mail", table="one").put("1")
    assert table.conditional().if_empty().put("!a", 1).put("b", 2).put("c", 3).commit().succeeded
    assert not table.conditional().if_empty(end="a").commit().succeeded
    assert [table.count(limit=limit) for limit in (1, 2, 3, 4)] == [1, 2, 3, 3]
    steps = table.conditional().if_empty().otherwise().scan(limit=2).scan(reverse=True).scan(limit=1).count()
    *scans, count = steps.commit().results
    assert ([[entry.value for entry in scan] for scan in scans], count) == ([[1, 2], [3, 2, 1], [1]], 3)
    assert table.count("!q{") == 2
    assert table.count(everything=True) == table.delete_range(everything=True) == 5


@pytest.mark.parametrize("call", ["count", "conditional count", *DELETES])
def test_table_without_tags_reserves_no_keys(client, call):
    table = filled(client, "untagged", ["!a", "!q{mail}", "order"])
    assert CALLS[call](table, prefix="!") == 2


def test_count_notices_that_a_table_has_lost_its_tags(client):
    client.create_table("replaced", shards=1, tags=True)
    assert client.table("replaced").count() == 0
    client.drop_table("replaced")
    client.create_table("replaced", shards=1)
    assert filled(client, "replaced", ["!q{mail}", "order"]).count() == 2
