"""Functions that choose other keys in each run, such as a random account or the first free seat."""

import pytest
from flotta import AsyncClient, outside_transaction
from flotta._async.gateways import AsyncGateways
from flotta_cluster.requests.txn_checks import point_keys

from tests.harness.cluster.whole_cluster import running


@pytest.fixture
async def client(tmp_path):
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(4, 1)
        async with AsyncClient(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=20_000) as client:
            await client.put_many({f"key-{number}": b"0" for number in range(20)})
            yield client


async def last_requests(client, monkeypatch, keys_by_run, only_read=""):
    """Let all runs but the last lose at their first key. Returns the requests from the first reservation on."""
    exchange = AsyncGateways.exchange
    runs = iter(keys_by_run)
    requests = []

    def record(self, method, message, *arguments, **options):
        if method.path.endswith("/Reserve"):
            keys = {key.decode() for table in message.tables for key in point_keys(table.txn)}
            requests.append(keys if message.hold_ms else "release")
        elif method.path.endswith("/Commit") and requests:
            requests.append("commit")
        return exchange(self, method, message, *arguments, **options)

    async def add_to_all(t):
        keys = next(runs)
        for key in keys:
            await (t.get(key) if key == only_read else t.increment(key))
        if keys is not keys_by_run[-1]:
            with outside_transaction():
                await client.put(keys[0], b"7")

    monkeypatch.setattr(AsyncGateways, "exchange", record)
    await client.transact(add_to_all)
    return requests


async def test_key_that_the_next_run_picks_first_is_reserved(client, monkeypatch):
    runs = [["key-0", "key-1"], ["key-2", "key-3"], ["key-4", "key-5"]]
    assert (await last_requests(client, monkeypatch, runs))[:2] == [{"key-4"}, "commit"]


async def test_unused_reservation_ends_before_the_commit_can_wait(client, monkeypatch):
    runs = [["key-0", "key-2"], ["key-2", "key-3"], ["key-4", "key-5"]]
    assert (await last_requests(client, monkeypatch, runs))[:3] == [{"key-2", "key-4"}, "release", "commit"]


async def test_only_the_key_of_every_run_is_reserved_and_is_kept(client, monkeypatch):
    runs = [["key-0", "key-1"], ["key-0", "key-2"], ["key-0", "key-3"]]
    requests = await last_requests(client, monkeypatch, runs)
    assert requests[:2] == [{"key-0"}, "commit"]
    assert "release" not in requests


async def test_key_that_every_run_only_reads_is_reserved_without_the_others(client, monkeypatch):
    runs = [["key-0", "key-1"], ["key-0", "key-2"], ["key-0", "key-3"]]
    reserved, following, *_ = await last_requests(client, monkeypatch, runs, only_read="key-0")
    assert {key for key in reserved if key.startswith("key-")} == {"key-0"}
    assert following == "commit"
