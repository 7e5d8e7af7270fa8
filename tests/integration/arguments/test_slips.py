"""Calls that are valid but probably a mistake keep their result, and warn. The right call is silent."""

import asyncio
import json
from datetime import date
from uuid import UUID

import flotta
import pytest
from flotta import AnyOf, IndexField, InvalidArgumentError, key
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
def client(address):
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
    assert set(find(AnyOf([key(tag="north"), *TAGS[1:], "{8}"]))) == {b"{8}1", *(key(1, tag=tag) for tag in TAGS)}
    for tag in (True, 7.0):
        with pytest.raises(InvalidArgumentError, match="it must be str"):
            find(tag)


def test_text_that_could_mean_two_tags_is_refused(products, find):
    advice = r"write flotta.key\(tag='north'\) .* or '{north}'"
    for tag in ("north", AnyOf([7, "north"])):
        with pytest.raises(InvalidArgumentError, match=advice):
            find(tag, "pear")
    with pytest.raises(InvalidArgumentError, match=advice):
        products.index("name").count(start="north")
    with pytest.raises(InvalidArgumentError, match="prefix cannot select"):
        products.index("name").count(prefix="no")
    assert find(b"{8}") == find("{8}1") == [b"{8}1"]


def test_command_reads_the_type_of_a_tag(address, client):
    scan = ("index", "scan", "name", "7", "--table", "products", "--keys-only")
    assert command(address, *scan, "--tag-type", "int") == ("{i:a7#}i:a1#\n", "")
    code, output, errors = run_main(scan, {"FLOTTA_GATEWAY": address})
    assert (code, output) == (2, b"") and b"--tag-type" in errors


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


def test_async_scan_has_no_truth_value(address):
    async def check():
        async with flotta.AsyncClient(address, timeout_ms=20_000) as client:
            scan = client.table("products").scan("{8}")
            with pytest.raises(TypeError, match=r"await scan.first"):
                bool(scan)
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
