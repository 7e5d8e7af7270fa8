"""`put_many` sends its rows once, and keeps its guarantees when the layout that it remembers is stale."""

import re

import pytest
from flotta import AlreadyExistsError, InvalidArgumentError, PayloadTooLargeError
from flotta._async.commits import bulk_puts
from flotta._async.commits.transactions import COMMIT

from tests.simulation.queues.schedule_sites import site_of

KEYS = [b"%02d" % number for number in range(40)]


@pytest.fixture
def site():
    with site_of(nodes=1) as site:
        yield site


@pytest.fixture
def table(site):
    """A table with two shards, whose layout the client knows."""
    site.run(site.client.create_table("rows", shards=2, replicas=1))
    table = site.client.table("rows")
    site.run(table.put_many(dict.fromkeys(KEYS, b"old"), atomic=False))
    return table


async def cluster_of(client):
    return client._calls.cluster


@pytest.fixture
def sent(site, table, monkeypatch):
    """The number of rows in each request."""
    counts = []
    cluster = type(site.run(cluster_of(site.client)))
    exchange = cluster.exchange

    def record(self, method, request, *arguments, **options):
        if method is COMMIT:
            counts.append(len(request.txn.success))
        return exchange(self, method, request, *arguments, **options)

    monkeypatch.setattr(cluster, "exchange", record)
    return counts


def stored(site, table):
    async def scan():
        return {row.key: row.value async for row in table.scan()}

    return site.run(scan())


def recreate(site, shards):
    layouts = site.run(cluster_of(site.client)).layouts
    stale = layouts["rows"]
    site.run(site.client.drop_table("rows"))
    site.run(site.client.create_table("rows", shards=shards, replicas=1))
    assert layouts["rows"] == stale


@pytest.mark.parametrize(
    ("shards", "first", "second"), [(1, [1, 40], [40]), (4, [1, 10, 10, 10, 10], [1, 10, 10, 10, 10])]
)
def test_rows_are_sent_once_by_the_present_layout(site, table, sent, shards, first, second):
    recreate(site, shards)
    for value in (b"first", b"second"):
        site.run(table.put_many(dict.fromkeys(KEYS, value), atomic=False))
        assert stored(site, table) == dict.fromkeys(KEYS, value)
    assert sent == first + second


@pytest.mark.parametrize(("shards", "atomic", "is_large"), [(1, False, False), (1, True, True), (4, True, False)])
def test_a_stale_layout_does_not_divide_an_atomic_write(site, table, monkeypatch, shards, atomic, is_large):
    if is_large:
        monkeypatch.setattr(bulk_puts, "ATOMIC_BYTES_MAX", 0)
    recreate(site, shards)
    site.run(table.put(KEYS[-1], b"taken"))
    with pytest.raises(AlreadyExistsError):
        site.run(table.put_many(dict.fromkeys(KEYS, b"new"), if_absent=True, atomic=atomic))
    assert stored(site, table) == {KEYS[-1]: b"taken"}


def test_an_oversized_entry_changes_no_shard(site, table):
    site.run(site.client.set_table_options("rows", value_bytes_max=100))
    site.calm.wait(2_000)
    for entry, error in (({b"k": bytes(101)}, PayloadTooLargeError), ({bytes(1_025): b""}, InvalidArgumentError)):
        with pytest.raises(error, match=re.escape(f"entries[{next(iter(entry))!r:.80}]")):
            site.run(table.put_many(dict.fromkeys(KEYS, b"new") | entry, atomic=False))
        assert stored(site, table) == dict.fromkeys(KEYS, b"old")
