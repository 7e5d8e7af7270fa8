"""Cursors, from the SDK to RocksDB. SQLite defines the order of the rows."""

import json
import re
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from random import Random
from unittest.mock import patch

import flotta
import pytest
from flotta import AnyOf, CursorPage, DecodeError, InvalidArgumentError
from flotta._core.paging.cursors import GAP, ROW, Cursor, CursorCodec
from flotta._sync.scans import Pager
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX

from tests.harness.cluster.whole_cluster import running_in_thread
from tests.harness.docs.manual_examples import DOCS, code_of
from tests.harness.waiting import until

AUTHORS = ("an", "ann", "ann#", None)
TAGS = ("a", "ab", "b")
INDEXES = {
    "author": ["author", "score"],
    "tags": ["tags", "score"],
    "recent": ["$tag", "$created"],
}


@dataclass
class Post:
    author: str | None
    tags: list[str]
    score: int


@dataclass
class Query:
    index: str  # empty: a scan of keys
    values: tuple
    bounds: dict
    sql: str

    def scan(self, source, **options):
        return (source.index(self.index) if self.index else source).scan(*self.values, **self.bounds, **options)

    def expected(self, model):
        return [key for (key,) in model.execute(f"SELECT posts.key FROM posts {self.sql} posts.key")]


ITEMS = "json_each(tags)"
QUERIES = (
    Query("", (), {}, "ORDER BY"),
    Query("", ("{t1}",), {}, "WHERE tenant = 't1' ORDER BY"),
    Query("", (), {"start": "{t1}", "end": "{t2}"}, "WHERE tenant = 't1' ORDER BY"),
    Query("author", (), {}, "ORDER BY author, score,"),
    Query("author", (), {"prefix": "ann"}, "WHERE author LIKE 'ann%' ORDER BY author, score,"),
    Query("author", ("ann",), {"start": -1}, "WHERE author = 'ann' AND score >= -1 ORDER BY score,"),
    Query("author", (AnyOf(["an", None]),), {}, "WHERE author = 'an' OR author IS NULL ORDER BY score,"),
    Query("tags", (), {"start": "a"}, f"JOIN {ITEMS} ORDER BY value, score,"),
    Query("tags", ("a",), {}, f"JOIN {ITEMS} WHERE value = 'a' ORDER BY score,"),
    Query("tags", (AnyOf(TAGS),), {"end": 1}, "WHERE tags != '[]' AND score < 1 ORDER BY score,"),
    Query("tags", (AnyOf(TAGS), AnyOf([0, 1])), {}, "WHERE tags != '[]' AND score IN (0, 1) ORDER BY"),
    Query("recent", ("{t1}",), {}, "WHERE tenant = 't1' ORDER BY created,"),
    Query("recent", (AnyOf(["{t0}", "{t2}"]),), {}, "WHERE tenant IN ('t0', 't2') ORDER BY created,"),
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("cursors"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(1, 1))
        yield loop, whole


@pytest.fixture(scope="module")
def client(cluster):
    _, whole = cluster
    with flotta.Client(f"127.0.0.1:{whole.gateway.port}", timeout_ms=20_000) as client:
        yield client


@pytest.fixture(scope="module", params=[1, 8])
def table(client, request):
    return create_posts(client, f"of{request.param}", request.param)


def create_posts(client, name, shards):
    """Some keys are the immediate successors of others. Tenant t1 has many rows, and the others fill the shards."""
    table = client.table(client.create_table(name, shards=shards, tags=True).name, Post)
    random = Random(shards)
    for suffix in (b"\xff", b"", b"\x00", b":#"):
        names = [b"{t%d}%d%b" % (number % 10 if number % 3 else 1, number, suffix) for number in range(12)]
        table.put_many({key: draw_post(random) for key in names})
    for index in [table.create_index(name, fields, wait=False) for name, fields in INDEXES.items()]:
        index.wait()
    return table


def draw_post(random):
    return Post(random.choice(AUTHORS), random.sample(TAGS, random.randrange(4)), random.randrange(-2, 3))


def model_of(table):
    model = sqlite3.connect(":memory:")
    model.execute("CREATE TABLE posts (key, tenant, author, tags, score, created)")
    for entry in table.scan():
        post = entry.value
        row = (entry.key, entry.key[1:3].decode(), post.author, json.dumps(post.tags), post.score, entry.create_time_ms)
        model.execute("INSERT INTO posts VALUES (?, ?, ?, ?, ?, ?)", row)
    return closing(model)


def keys(page):
    return [entry.key for entry in page.entries]


def walk(scan, expected, random, where, steps):
    """Follows links and the cursors of rows at random. The page must always be `expected[low:high]`."""
    low = 0
    high = random.randint(1, len(expected))
    page = scan.page(high, where=where)
    assert (keys(page), page.previous) == (expected[:high], None)
    for _ in range(steps):
        size = random.choice((1, 2, 5, 20))
        moves = [("after", page.next, high), ("before", page.previous, low)]
        if page.entries:
            at = random.randrange(len(page.entries))
            moves += [("after", page.cursors[at], low + at + 1), ("before", page.cursors[at], low + at)]
        side, cursor, place = random.choice([(side, cursor, place) for side, cursor, place in moves if cursor])
        assert re.fullmatch(r"[A-Za-z0-9_-]+", cursor)
        page = scan.page(size, where=where, **{side: cursor})
        if side == "after":
            low = place
            high = min(place + size, len(expected))
            has_more = high < len(expected)
            assert page.previous
            onward = page.next
        else:
            low = max(place - size, 0)
            high = place
            has_more = low > 0
            assert page.next
            onward = page.previous
        may_link_to_rejected_rows = where is not None and len(page.entries) == size
        assert bool(onward) == has_more or (onward and may_link_to_rejected_rows)
        assert keys(page) == expected[low:high]


def check_against_sqlite(source, model, random, steps):
    for query in QUERIES:
        for reverse in (False, True):
            expected = query.expected(model)[:: -1 if reverse else 1]
            assert len(expected) > 4
            hidden = set(random.sample(expected, random.choice((0, len(set(expected)) // 2))))
            where = (lambda entry, hidden=hidden: entry.key not in hidden) if hidden else None
            scan = query.scan(source, reverse=reverse, keys_only=random.random() < 0.5, page_size=random.choice((0, 4)))
            walk(scan, [key for key in expected if key not in hidden], random, where, steps)


def test_pages_agree_with_sqlite(table):
    with model_of(table) as model:
        check_against_sqlite(table, model, Random(1), steps=12)


def test_pages_of_a_snapshot_agree_with_sqlite(table):
    """The gateway's Python makes these pages, and the router those of the table."""
    with model_of(table) as model, table.snapshot() as view:
        assert [query.scan(view).page(3) for query in QUERIES] == [query.scan(table).page(3) for query in QUERIES]
        table.put("{t1}later", Post("ann", ["a"], 0))
        check_against_sqlite(view, model, Random(2), steps=3)
    table.delete("{t1}later")


def test_pages_bypass_python(cluster, table):
    _, whole = cluster
    scanner = whole.gateway.core.scanner
    for query in QUERIES[:-1]:  # the router takes no query of several tags
        scan = query.scan(table)
        cursor = scan.page(3).next
        with patch.object(scanner, "page", wraps=scanner.page) as in_python:
            for _ in range(3):  # the router may decline a call while it renews the caller's permissions
                scan.page(2, after=cursor)
                scan.page(2, before=cursor)
        assert in_python.call_count < 3, query


def test_cursors_survive_a_split_and_the_deletion_of_their_rows(cluster, client):
    loop, whole = cluster
    table = create_posts(client, "splitting", 1)
    pages = [query.scan(table).page(3) for query in QUERIES]
    with model_of(table) as model:
        orders = [query.expected(model) for query in QUERIES]
    deleted = {keys(page)[-1] for page in pages}
    for key in deleted:
        table.delete(key)

    async def has_split():
        return [len(page.revisions) async for page in whole.client.table("splitting").scan().pages()] == [2]

    loop.run(whole.order("/admin/tables/splitting/shards", num_shards=2))
    loop.run(until(has_split))
    for query, page, order in zip(QUERIES, pages, orders, strict=True):
        scan = query.scan(table)
        assert keys(scan.page(200, after=page.cursors[-1])) == [key for key in order[3:] if key not in deleted]
        assert keys(scan.page(200, before=page.cursors[-1])) == [key for key in order[:2] if key not in deleted]


def test_cursor_is_clamped_to_a_range_that_has_moved(table):
    with table.snapshot() as view:
        for index in (table.index("tags"), view.index("tags")):
            for value in ("a", AnyOf(TAGS)):
                first, *_, last = index.scan(value).page(100).cursors
                scan = index.scan(value, start=0, end=1)
                assert scan.page(100, after=first).entries == scan.page(100, before=last).entries == tuple(scan) != ()
                beyond = scan.page(100, after=last)
                assert (beyond.entries, beyond.next, scan.page(100, before=first).entries) == ((), None, ())
                assert scan.page(100, before=beyond.previous).entries == tuple(scan)


def test_forged_cursor_gives_no_foreign_rows(table):
    with table.snapshot() as view:
        for scan in [query.scan(source) for source in (table, view) for query in QUERIES[1::5]]:
            own = scan.page(100)
            codec = CursorCodec(scan._pager.scope(scan._request))
            origin = codec.decode("after", own.cursors[0]).origin
            for sort_key in (b"\x00", b"!", b"i:", b"s:t0#", b"s:t2#z", b"{t0}", b"{t2}9", b"\xff"):
                forged = codec.encode(Cursor(GAP, origin, sort_key))
                assert scan.page(100, before=forged).entries + scan.page(100, after=forged).entries == own.entries
            with pytest.raises(InvalidArgumentError, match="of a cursor, is 3001 bytes long; the limit is"):
                scan.page(1, after=codec.encode(Cursor(ROW, origin, bytes(3_000))))


def test_cursor_of_another_scan_is_refused(client, table):
    tags = table.index("tags")
    scans = [table.scan("{t1}"), table.scan("{t2}"), table.scan(), table.index("author").scan(), tags.scan()]
    scans += [tags.scan(value) for value in ("a", "b", AnyOf(["a", "b"]), AnyOf(TAGS))]
    scans += [table.index("recent").scan(tenant) for tenant in ("{t1}", "{t2}")]
    for scan in scans:
        cursor = scan.page(1).next
        for other in {*scans, client.scan("{t1}"), tags.invalid()} - {scan}:
            with pytest.raises(InvalidArgumentError, match="before is corrupt, or is a cursor of another"):
                other.page(1, before=cursor)
    assert tags.scan(AnyOf(TAGS[::-1])).page(1) == tags.scan(AnyOf(TAGS)).page(1)


def test_cursor_of_a_dropped_index_or_table_is_refused(client):
    table = client.table(client.create_table("again").name, Post)
    table.put("1", Post("ann", [], 0))
    (of_index,) = table.create_index("i", ["score"]).scan().page(1).cursors
    (of_table,) = table.scan().page(1).cursors
    table.drop_index("i")
    with pytest.raises(InvalidArgumentError, match="with the same name"):
        table.create_index("i", ["author"]).scan().page(1, after=of_index)
    client.drop_table("again")
    client.create_table("again")
    with pytest.raises(InvalidArgumentError, match="with the same name"):
        table.scan().page(1, after=of_table)


def test_format_is_stable_and_corruption_is_refused(client):
    client.put_many({"link:1": "", "link:2": ""})
    scan = client.scan("link:")
    cursor = scan.page(1).next
    assert cursor == "9R93lnI6ZGVmYXVsdC4wOmxpbms6MQ"
    corrupt = [cursor[:at] for at in range(1, len(cursor))]
    corrupt += [cursor[:at] + letter + cursor[at + 1 :] for at in range(len(cursor)) for letter in "AR_ =é\x00"]
    corrupt += ["None", cursor + "\n", next(client.scan("link:", page_size=1).pages()).token_text]
    for text in set(corrupt) - {cursor}:
        with pytest.raises(InvalidArgumentError, match="after is corrupt"):
            scan.page(1, after=text)


def test_longest_keys_and_large_or_expired_rows_have_full_pages(client):
    names = [b"big%d" % number + b"\xff" * (KEY_BYTES_MAX - 4) for number in range(4)]
    client.put_many(dict.fromkeys(names, bytes(600_000)))
    client.put("big2", "", ttl_ms=1)
    time.sleep(0.06)
    page = client.scan("big").page(3, after=client.scan("big").page(1).next)
    assert (keys(page), page.next) == (names[1:], None)
    assert keys(client.scan("big").page(3, before=page.previous)) == names[:1]


def test_filter_needs_few_requests_and_stops_at_the_limit(client):
    client.put_many({f"n{number:03}": "" if number % 150 else "match" for number in range(1, 400)})
    with patch.object(Pager, "ask", autospec=True, side_effect=Pager.ask) as ask:
        client.scan("n").page(20)
        assert ask.call_count == 1
        page = client.scan("n").page(2, where=lambda entry: entry.value)
        assert (keys(page), ask.call_count) == ([b"n150", b"n300"], 6)
    last = client.scan("n").page(2, after=page.next, where=lambda entry: entry.value)
    assert (keys(last), last.next) == ([], None)
    scan = client.scan("n", limit=100)
    pages = [scan.page(2, where=lambda entry: entry.value)]
    while pages[-1].next:
        pages.append(scan.page(2, after=pages[-1].next, where=lambda entry: entry.value))
    assert list(map(keys, pages)) == [[], [b"n150"], [b"n300"], []]


@pytest.mark.parametrize("size", [1, 2, 7])
@pytest.mark.parametrize("times_max", [1, 2])
def test_filter_that_remembers_rows_loses_none(table, size, times_max):
    scan = table.index("tags").scan()
    asked = []

    def is_within_quota(entry):
        asked.append(entry.key)
        return asked.count(entry.key) <= times_max

    expected = [entry.key for entry in scan if is_within_quota(entry)]
    rows = asked.copy()
    asked.clear()
    pages = [scan.page(size, where=is_within_quota)]
    while pages[-1].next:
        pages.append(scan.page(size, after=pages[-1].next, where=is_within_quota))
    assert [key for page in pages for key in keys(page)] == expected != rows
    assert asked == rows


def test_undecodable_row_fails_only_its_page_or_is_skipped(client):
    client.put_many({"int1": "1", "int2": "two", "int3": "3"})
    numbers = client.table("default", int)
    first = numbers.scan("int").page(1)
    with pytest.raises(DecodeError):
        numbers.scan("int").page(1, after=first.next)
    errors = []
    page = numbers.scan("int", on_decode_error=errors.append).page(2)
    assert ([entry.value for entry in page.entries], [error.key for error in errors]) == ([1, 3], [b"int2"])
    assert page.cursors == client.scan("int").page(3).cursors[::2]


def test_filter_leaves_an_undecodable_row_to_its_own_page(client):
    client.put_many({"odd1": "1", "odd2": "2", "odd3": "three", "odd5": "5"})
    numbers = client.table("default", int)
    errors = []
    scan = numbers.scan("odd", on_decode_error=errors.append)

    def is_odd(entry):
        return entry.value % 2

    first = scan.page(1, where=is_odd)
    assert first == numbers.scan("odd").page(1, where=is_odd)
    assert (keys(first), errors) == ([b"odd1"], [])
    assert keys(scan.page(1, where=is_odd, after=first.next)) == [b"odd5"]
    assert [error.key for error in errors] == [b"odd3"]


def test_poll_of_the_guide_gets_every_row_of_concurrent_writers(client):
    orders = client.table(client.create_table("polled", shards=8).name, dict)
    guide = {"orders": orders}
    code = code_of((DOCS / "how-to/data/paginate.md").read_text("utf-8"), "python")
    exec(re.search(r"(?ms)^def poll_orders.*?\n\n\n", code)[0], guide)
    orders.put("earlier", {"customer": "ann"})
    with orders.watch() as changes:
        token = changes.token
    names = [b"%d" % number for number in range(40)]
    polled = []
    with ThreadPoolExecutor(8) as pool:
        writes = pool.map(lambda name: orders.put(name, {"customer": "ann"}), names)
        for _ in names:  # each poll gets at least one row
            if len(polled) < len(names):
                new, token = guide["poll_orders"]("ann", token)
                polled += [entry.key for entry in new]
        list(writes)
    assert sorted(polled) == sorted(names)
    orders.put("earlier", {"customer": "ann", "gift": True})
    assert guide["poll_orders"]("ann", token)[0] == []


def test_bad_arguments_are_refused(table):
    async def is_visible(entry):
        return False

    scan = table.scan()
    cursor = scan.page(1).next
    for call, message in (
        (lambda: scan.page(0), "size is 0"),
        (lambda: scan.page(10_001), "size is 10001; the limit is 10000"),
        (lambda: scan.page(1, after=7), "after is 7; it must be a str"),
        (lambda: scan.page(1, after="\ud800"), "after"),
        (lambda: scan.page(1, before="A" * 5_000), "before has 5000 characters; a cursor has at most 4096"),
        (lambda: scan.page(1, after=cursor, before=cursor), "after cannot be combined with before"),
        (lambda: scan.page(1, where=is_visible), "where is async"),
        (lambda: scan.page(1, where=lambda entry: is_visible(entry.value)), "where returned a coroutine"),
        (lambda: table.scan(offset=1).page(1), "offset or token"),
        (lambda: table.scan(token=cursor).page(1), "offset or token"),
        (lambda: list(table.scan(token=cursor)), "token is corrupt"),
    ):
        with pytest.raises(InvalidArgumentError, match=message):
            call()


def test_blank_arguments_mean_the_defaults(table):
    index = table.index("author")
    assert index.scan(limit=None, token=None).page(3, after="", before=None) == index.scan().page(3)
    assert (index.count(limit=None), list(index.invalid(limit=None, token=None))) == (48, [])
    assert index.scan(AnyOf([])).page(3) == index.scan("nobody").page(3) == CursorPage((), (), None, None)


def test_reprs_show_the_query_but_not_its_token(client):
    index = client.table("posts").index("i")
    assert repr(index) == "<Index 'i' in table 'posts'>"
    assert repr(client.scan("a", limit=2, token=b"x")) == "<Scan of table 'default', prefix=b'a', limit=2>"
    assert repr(index.invalid()) == "<Scan of index 'i' in table 'posts', invalid rows>"
    assert repr(index.scan("ann", None, AnyOf(TAGS), start=Decimal("1.5"), reverse=True)) == (
        "<Scan of index 'i' in table 'posts', values=['ann', None, AnyOf(3 values)], start=Decimal('1.5'), "
        "reverse=True>"
    )
