"""AnyOf, offsets and limits of counts, from the SDK to RocksDB."""

import time
from dataclasses import dataclass
from itertools import product
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import flotta
import pytest
from flotta import AnyOf, InvalidArgumentError
from flotta._core.paging import offsets
from flotta_gateway.core.scans import PagePlan
from flotta_gateway.scans import scanner
from flotta_native import ScanReader
from flotta_storage.scans import chunks

from tests.harness.cluster.whole_cluster import running_in_thread

AUTHORS = ("an", "ann", "ann#", "bob", "eve", None)
TAGS = ("a", "ab", "b", "c")


@dataclass
class Article:
    author: str | None
    tags: list[str]
    time: int


def draw_articles():
    random = Random(1)
    keys = [random.choice((b"#", b"k", b"\xff")) + b"{t%d}%d" % (number % 9, number) for number in range(90)]
    return {
        key: Article(random.choice(AUTHORS), random.sample(TAGS, random.randrange(4)), random.randrange(30))
        for key in keys
    }


ARTICLES = draw_articles()


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("options"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(1, 1))
        with flotta.Client(f"127.0.0.1:{whole.gateway.port}", timeout_ms=20_000) as client:
            yield client


@pytest.fixture
def skipping(monkeypatch):
    """The cluster skips the rows before an offset, however small it is."""
    monkeypatch.setattr(offsets, "SMALL_OFFSET_MAX", 0)


@pytest.fixture(scope="module", params=[1, 4])
def table(client, request):
    table = client.table(client.create_table(f"of{request.param}", shards=request.param, tags=True).name, Article)
    table.put_many(ARTICLES)
    indexes = {"author": ["author"], "tags": ["tags"], "both": ["$tag", "tags"]}
    for index in [table.create_index(name, [*fields, "time"], wait=False) for name, fields in indexes.items()]:
        index.wait()
    return table


def keys(entries):
    return [entry.key for entry in entries]


def by_time(matches):
    return [key for _, key in sorted((row.time, key) for key, row in ARTICLES.items() if matches(key, row))]


def check(source, expected, *values, **bounds):
    total = len(expected)
    assert total > 5
    for reverse in (False, True):
        ordered = expected[::-1] if reverse else expected
        assert keys(source.scan(*values, **bounds, reverse=reverse, page_size=7)) == ordered
        for offset in (1, total // 2, total - 1, total, 1 << 63):
            scan = source.scan(*values, **bounds, reverse=reverse, offset=offset, limit=3, page_size=2)
            assert keys(scan) == ordered[offset:][:3]
            with patch.object(offsets, "SMALL_OFFSET_MAX", 0):
                assert keys(scan) == ordered[offset:][:3]
    counts = [source.count(*values, **bounds, limit=limit) for limit in (None, 1, total - 1, total, 1 << 63)]
    assert counts == [total, 1, total - 1, total, total]


def test_any_of_merges_by_the_remaining_fields(table):
    authors = ["bob", "ann", None, "nobody", "bob"]
    check(table.index("author"), by_time(lambda _, row: row.author in authors), AnyOf(authors))
    expected = by_time(lambda _, row: row.author in authors and 5 <= row.time < 25)
    check(table.index("author"), expected, AnyOf(iter(authors)), start=5, end=25)


def test_row_with_several_matching_items_comes_once(table):
    expected = by_time(lambda _, row: {"a", "b"} & set(row.tags))
    check(table.index("tags"), expected, AnyOf(["a", "b"]))
    assert keys(table.index("tags").scan(AnyOf(["a", "b"]), page_size=1)) == expected


def test_any_of_in_all_fields_orders_by_key(table):
    expected = sorted(by_time(lambda _, row: row.tags and row.time < 20))
    check(table.index("tags"), expected, AnyOf(TAGS), AnyOf(range(20)))


def test_any_of_tags_asks_only_their_shards(table):
    values = (AnyOf(["{t1}", "{t2}"]), AnyOf(TAGS))
    check(table.index("both"), by_time(lambda key, row: key[2:4] in (b"t1", b"t2") and row.tags), *values)
    assert len(next(table.index("both").scan(*values).pages()).revisions) <= 2


def test_offset_and_count_span_pages(table, monkeypatch):
    piece = PagePlan.piece

    def short_piece(plan, shards):
        scan = piece(plan, shards)
        if scan.count_only and scan.rows_max > 9:
            scan.remembered_rows_max += scan.rows_max - 9
            scan.rows_max = 9
        return scan

    monkeypatch.setattr(PagePlan, "piece", short_piece)
    monkeypatch.setattr(scanner, "SKIP_ROWS", 4)
    check(table, sorted(ARTICLES))
    check(table.index("tags"), by_time(lambda _, row: "a" in row.tags), "a")


def test_query_of_a_replaced_index_reads_the_range_of_the_new_one(client):
    client.create_table("replaced", shards=1)
    table = client.table("replaced", Article)
    table.put_many({"1": Article("Ann", [], 1), "2": Article("ann", [], 2)})
    for field, value, expected in (
        ("author", "Ann", [b"1"]),
        (flotta.IndexField("author", ignore_case=True), "Ann", [b"1", b"2"]),
        ("time", 2, [b"2"]),
    ):
        index = table.create_index("i", [field])
        for _ in range(3):  # the first has the range of the earlier index, or none
            assert [entry.key for entry in index.scan(value)] == expected
        with pytest.raises(InvalidArgumentError, match="must be"):
            index.count(True)
        table.drop_index("i")


def test_default_table_takes_offset_and_count_limit(client):
    client.put_many({b"k%d" % number: b"" for number in range(8)} | {b"other": b""})
    check(client, [b"k%d" % number for number in range(8)], "k")


def test_snapshot_takes_all_options(table):
    with table.snapshot() as view:
        table.put("!later", Article("ann", ["a"], 0))
        check(view, sorted(ARTICLES))
        check(view.index("tags"), by_time(lambda _, row: row.tags), AnyOf(TAGS))
    table.delete("!later")


def test_counts_and_offsets_skip_expired_rows_without_reading_any(table, monkeypatch, skipping):
    readers_without_rows = SimpleNamespace(of_keys=ScanReader.of_keys, of_blocks=ScanReader.of_blocks)
    monkeypatch.setattr(chunks, "ScanReader", readers_without_rows)
    index = table.index("author")
    expected = by_time(lambda _, row: row.author == "ann")
    for query, result in (
        (lambda: index.count("ann"), len(expected)),
        (lambda: index.count(AnyOf(["ann"]), limit=99), len(expected)),
        (lambda: keys(index.scan("ann", offset=len(expected))), []),
    ):
        table.put("brief", Article("ann", [], 0), ttl_ms=1)
        time.sleep(0.06)
        assert query() == result


@pytest.mark.parametrize("bytes_max", [offsets.SHORT_PAGE_BYTES_MAX, 1_000, 1 << 30])
def test_small_offset_gives_the_pages_of_a_skip(table, monkeypatch, bytes_max):
    """Also if the dropped rows fill the page, or the gateway refuses the larger request."""
    monkeypatch.setattr(offsets, "SHORT_PAGE_BYTES_MAX", bytes_max)
    for source, offset, limit in product((table, table.index("author")), (3, 30, 89, 95), (None, 12)):
        scan = source.scan(offset=offset, limit=limit)
        pages = [(page.entries, page.token) for page in scan.pages()]
        with patch.object(offsets, "SMALL_OFFSET_MAX", 0):
            assert pages == [(page.entries, page.token) for page in scan.pages()]


def test_rows_before_an_offset_take_no_room_from_a_long_page(client):
    table = client.table(client.create_table("wide_rows").name)
    table.put_many({f"{number:03}": bytes(4_000) for number in range(300)})  # a page has room for about 250
    page = next(table.scan(offset=100, page_size=200).pages())
    assert [entry.key for entry in page.entries] == [b"%03d" % number for number in range(100, 300)]


def test_token_resumes_after_an_offset_and_fits_only_its_query(table):
    index = table.index("tags")
    scan = index.scan(AnyOf(TAGS), offset=4, limit=2)
    page = next(scan.pages())
    assert keys(scan) == keys(page.entries)
    assert keys(index.scan(AnyOf(reversed(TAGS)), token=page.token_text)) == by_time(lambda _, row: row.tags)[6:]
    for other in (AnyOf(TAGS[1:]), "a"):
        with pytest.raises(InvalidArgumentError, match="from another"):
            keys(index.scan(other, token=page.token))


def test_any_of_takes_from_no_values_to_a_thousand_long_ones(table):
    index = table.index("author")
    assert (keys(index.scan(AnyOf([]), offset=1)), index.count(AnyOf([])), index.get(AnyOf([]), 1)) == ([], 0, None)
    authors = ["ann", *(f"{number:0500}" for number in range(999))]
    assert keys(index.scan(AnyOf(authors))) == by_time(lambda _, row: row.author == "ann")


def test_bad_input_is_refused(table):
    index = table.index("author")
    for call, message in (
        (lambda: AnyOf("ann"), "needs a list"),
        (lambda: index.count(AnyOf(map(str, range(1_001)))), "1001 values; the limit is 1000"),
        (lambda: index.count(AnyOf(TAGS), AnyOf(range(251))), "1004 combinations of values; the limit is 1000"),
        (lambda: index.count(AnyOf(["ann", 7])), "'author' is of type int; it must be str"),
        (lambda: index.count(AnyOf([]), "x"), "'time' is of type str; it must be int"),
        (lambda: index.count(AnyOf([["ann"]])), "item 0 of the AnyOf"),
        (lambda: index.count(start=AnyOf(["ann"])), "start is of type AnyOf"),
        (lambda: index.count(limit=-1), "limit is -1"),
        (lambda: index.scan(offset=-1), "offset is -1"),
        (lambda: table.scan(offset="1"), "offset"),
        (lambda: index.scan(offset=1, token=b"x"), "offset cannot be combined with token"),
        (lambda: table.scan(offset=1, token=b"x"), "offset cannot be combined with token"),
    ):
        with pytest.raises(InvalidArgumentError, match=message):
            call()
