"""Calls that are valid but probably a mistake keep their result, and warn. The right call is silent."""

import asyncio
import json
from datetime import date
from unittest import mock
from uuid import UUID

import flotta
import pytest
from flotta import AnyOf, FlottaWarning, IndexField, IndexWarning, InvalidArgumentError, key
from flotta._sync.indexes import index_audits
from flotta._sync.queues import job_markers

from tests.harness.client.built_command_line import run_main
from tests.harness.cluster.whole_cluster import running_in_thread

pytestmark = pytest.mark.slow
TAGS = ["north", 7, UUID(int=7), date(2027, 1, 1)]


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("slips"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(1, 1))
        address = f"127.0.0.1:{whole.gateway.port}"
        with flotta.Client(address, timeout_ms=20_000) as client:
            products = client.table(client.create_table("products", shards=2, tags=True).name, dict)
            products.create_index("name", ["$tag", IndexField("name", str)])
            products.put_many({name: {"name": "pear"} for name in ("{8}1", *(key(1, tag=tag) for tag in TAGS))})
        yield address


@pytest.fixture
def client(address, monkeypatch):
    monkeypatch.setattr(index_audits, "FOREIGN_LOOKUP_S", 20)  # for a loaded machine
    with flotta.Client(address, timeout_ms=40_000) as client:
        yield client


@pytest.fixture
def products(client):
    return client.table("products", dict)


@pytest.fixture(params=["table", "snapshot", "transaction"])
def find(products, request):
    """Returns the keys of a query's rows."""

    def keys(source, *values):
        return [entry.key for entry in source.index("name").scan(*values)]

    def find(*values):
        if request.param == "table":
            return keys(products, *values)
        if request.param == "transaction":
            return products.transact(lambda t: keys(t, *values))
        with products.snapshot() as view:
            return keys(view, *values)

    return find


def command(address, *words):
    code, output, errors = run_main(words, {"FLOTTA_GATEWAY": address})
    assert not code, errors
    return output.decode(), errors.decode()


def test_tag_query_takes_the_values_that_keys_take(find):
    for tag in TAGS[1:]:
        assert find(tag) == find(tag, "pear") == [key(1, tag=tag)]
    assert set(find(AnyOf([key(tag="north"), *TAGS[1:], "8"]))) == {b"{8}1", *(key(1, tag=tag) for tag in TAGS)}
    for tag in (True, 7.0):
        with pytest.raises(InvalidArgumentError, match="it must be str"):
            find(tag)


def test_tag_in_another_form_finds_nothing_and_warns(find):
    advice = {"north": "tag='north'", AnyOf(["east", "north"]): "tag='north'", "7": "tag=7", 8: "the string '8'"}
    advice |= {key(tag="7"): "tag=7", key(tag=8): "the string '8'"}
    for tag, text in advice.items():
        with pytest.warns(IndexWarning, match=text):
            assert find(tag, "pear") == []
    assert find("north", "plum") == find("east") == find("007") == []


def test_only_a_few_empty_queries_look_for_other_tags(products):
    index = products.index("name")
    with mock.patch.object(index_audits, "send_query", wraps=index_audits.send_query) as lookup:
        assert [index.count(tag) for tag in ("8", 7, None)] == [1, 1, 0]
        assert lookup.call_count == 0
        for _ in range(index_audits.TAG_LOOKUPS_BURST + 1):
            with pytest.warns(IndexWarning):
                index.count("north")
        lookup.reset_mock()
        with mock.patch.object(index_audits, "INTERVAL_S", 3_600):
            for number in range(20):
                assert index.get(f"tenant {number}", "pear") is None
        assert 0 < lookup.call_count <= index_audits.TAG_LOOKUPS_BURST


def test_command_reads_the_type_of_a_tag(address, client):
    scan = ("index", "scan", "name", "7", "--table", "products", "--keys-only")
    assert command(address, *scan, "--tag-type", "int") == ("{i:a7#}i:a1#\n", "")
    output, errors = command(address, *scan)
    assert output == ""
    assert errors.startswith("warning: index name of products has no matching rows")


def test_scan_has_no_truth_value_and_first_is_none(client, products):
    with products.snapshot() as view:
        empty = [
            products.scan("none"),
            view.scan("none"),
            products.index("name").scan(7, "plum"),
            products.index("name").invalid(),
            client.queue("empty").scan(),
        ]
        for scan in empty:
            with pytest.raises(TypeError, match=r"first\(\)"):
                bool(scan)
            assert scan.first() is None
    entries = list(products.scan())
    assert products.scan().first() == entries[0]
    assert products.scan(reverse=True, offset=1).first() == entries[-2]


def test_empty_page_without_neighbours_is_false(products):
    assert not products.scan("none").page(20)
    assert not next(products.scan("none").pages())
    assert products.scan().page(1) and next(products.scan().pages())


def test_loop_over_linked_pages_may_test_empty_ones(products):
    scan = products.scan(limit=1)
    sizes = []
    page = scan.page(1, where=lambda entry: False)
    while page:
        sizes.append(len(page.entries))
        page = scan.page(1, after=page.next, where=lambda entry: False) if page.next else None
    assert sizes == [0] * products.count() != [0]


def test_async_scan_warns_too(address):
    async def check():
        async with flotta.AsyncClient(address, timeout_ms=20_000) as client:
            scan = client.table("products").scan("{8}")
            with pytest.warns(FlottaWarning):
                assert scan
            assert (await scan.first()).key == b"{8}1"

    asyncio.run(check())


def test_all_jobs_of_a_state_are_listed_and_can_be_cancelled(address, client, monkeypatch):
    monkeypatch.setattr(job_markers, "JOBS_PER_COMMIT", 4)
    queue = client.queue("reminders", int)
    job_ids = queue.put_many(range(13), delay_ms=3_600_000)
    assert [job.id for job in queue.peek(100_000, state="delayed")] == job_ids
    with pytest.raises(InvalidArgumentError, match="limit is 100001; the limit is 100000"):
        queue.peek(100_001)
    output, _ = command(address, "queue", "peek", "reminders", "--state", "delayed", "--all", "--json")
    assert {json.loads(line)["id"] for line in output.splitlines()} == set(job_ids)
    assert queue.scan(state="delayed").first().id in job_ids
    assert [queue.cancel(job.id) for job in queue.scan(state="delayed")] == [True] * 13
