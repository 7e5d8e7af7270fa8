"""Transactions of the Python client on a real cluster."""

from __future__ import annotations

import json
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import flotta
import pytest
from click.testing import CliRunner
from flotta import Client, Transaction, outside_transaction

from tests.harness.client.built_command_line import command_line
from tests.harness.cluster.whole_cluster import WholeCluster, running_in_thread
from tests.harness.refusals import refused_for

ACCOUNTS = 8
START = 100


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WholeCluster]:
    with running_in_thread(tmp_path_factory.mktemp("cluster"), nodes=1, backup_dir=None) as (loop, cluster):
        loop.run(cluster.create(4, 1))
        yield cluster


@pytest.fixture(scope="module")
def client(cluster: WholeCluster) -> Iterator[Client]:
    assert cluster.gateway is not None
    with Client(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=20_000) as new_client:
        yield new_client


def balance(t: Transaction, account: str) -> int:
    entry = t.get(account)
    assert entry is not None
    return int(entry.value)


def test_transfers_neither_make_nor_lose_money(client: Client) -> None:
    client.create_table("bank")
    bank = client.table("bank")
    accounts = [f"account-{number:02}" for number in range(ACCOUNTS)]
    bank.put_many(dict.fromkeys(accounts, str(START)))
    done = threading.Event()

    def transfer(seed: int) -> int:
        rng = random.Random(seed)
        for _ in range(12):
            source, target = rng.sample(accounts, 2)
            amount = rng.randrange(1, 50)

            def move(t: Transaction, source: str = source, target: str = target, amount: int = amount) -> bool:
                left = balance(t, source) - amount
                if left < 0:
                    return False
                t.put(source, str(left))
                t.put(target, str(balance(t, target) + amount))
                return True

            bank.transact(move)
        return seed

    def total() -> list[int]:
        values = []
        while not done.wait(0.01):
            values.append(bank.transact(lambda t: sum(int(entry.value) for entry in t.scan("account-"))))
        return values

    with ThreadPoolExecutor(5) as pool:
        watching = pool.submit(total)
        assert list(pool.map(transfer, range(4))) == [0, 1, 2, 3]
        done.set()
        totals = watching.result()
    assert set(totals) == {ACCOUNTS * START}
    assert sum(int(entry.value) for entry in bank.scan()) == ACCOUNTS * START


def test_a_function_that_raises_writes_nothing(client: Client) -> None:
    client.create_table("raising")
    table = client.table("raising")

    def half(t: Transaction) -> None:
        t.put("a", "1")
        raise ValueError("no more")

    with pytest.raises(ValueError, match="no more"):
        table.transact(half)
    assert table.get("a") is None


def test_finished_transaction_and_unawaited_function_write_nothing(client: Client) -> None:
    client.create_table("late")
    table = client.table("late")
    ended = table.transact(lambda t: t)
    for use in (lambda: ended.put("a", "1"), lambda: ended.delete("a"), lambda: ended.get("a"), ended.scan):
        with pytest.raises(flotta.InvalidArgumentError, match="used after its function had returned"):
            use()

    async def later(t: Transaction) -> None:
        t.put("a", "1")

    with pytest.raises(flotta.InvalidArgumentError, match="needs an AsyncClient; nothing was written"):
        table.transact(later)
    assert table.get("a") is None


def test_timeout_during_a_read_is_a_definite_failure(client: Client) -> None:
    client.create_table("slow")
    table = client.table("slow")

    def slow(t: Transaction) -> None:
        t.put("a", "1")
        time.sleep(0.3)
        t.get("b")

    with pytest.raises(flotta.UnavailableError):
        table.transact(slow, timeout_ms=200)
    assert table.get("a") is None


def test_a_transaction_sees_what_it_wrote(client: Client) -> None:
    client.create_table("own")
    table = client.table("own")
    table.put_many({"a": "1", "b": "2", "c": "3"})

    def change(t: Transaction) -> tuple[list[bytes], list[bytes]]:
        t.delete("a")
        t.put("bb", "new")
        assert t.get("a") is None
        entry = t.get("bb")
        assert entry is not None and entry.value == b"new"
        first = [entry.key for entry in t.scan(limit=2)]
        return first, [entry.key for entry in t.scan(reverse=True, limit=3)]

    assert table.transact(change) == ([b"b", b"bb"], [b"c", b"bb", b"b"])
    assert [entry.key for entry in table.scan()] == [b"b", b"bb", b"c"]


def test_phantom_row_reruns_the_function(client: Client) -> None:
    client.create_table("phantoms")
    table = client.table("phantoms")
    runs = []

    def count(t: Transaction) -> None:
        count = len(t.scan("row-"))
        if not runs:
            with outside_transaction():
                table.put("row-1", "")  # another client
        runs.append(count)
        t.put("count", str(count))

    table.transact(count)
    assert runs == [0, 1]
    entry = table.get("count")
    assert entry is not None and entry.value == b"1"


def test_counter_keeps_its_initial_ttl(client: Client) -> None:
    client.create_table("windows")
    table = client.table("windows")
    assert table.increment("requests", 5, ttl_ms=600_000) == 5
    requests = table.get("requests")
    assert requests is not None and requests.expire_time_ms == requests.create_time_ms + 600_000
    assert [table.increment("requests", ttl_ms=60_000), table.increment("requests")] == [6, 7]
    later = table.get("requests")
    assert later is not None and (later.value, later.expire_time_ms) == (b"7", requests.expire_time_ms)
    table.increment("for good")
    table.increment("for good", ttl_ms=60_000)
    kept = table.get("for good")
    assert kept is not None and kept.expire_time_ms == 0


def test_counters_touches_and_ranges(client: Client) -> None:
    client.create_table("counters")
    table = client.table("counters")
    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(lambda _: table.increment("hits"), range(40))) == list(range(1, 41))
    assert table.increment("hits", -40) == 0
    table.put("text", "a")
    with refused_for(flotta.ErrorReason.NOT_A_NUMBER, flotta.PreconditionFailedError):
        table.increment("text")
    assert table.touch("text", ttl_ms=60_000) and not table.touch("absent", ttl_ms=1)
    entry = table.get("text")
    assert entry is not None and entry.expire_time_ms > 0
    table.put_many({f"tmp:{number}": "" for number in range(30)})
    with pytest.raises(flotta.AlreadyExistsError):
        table.put_many({"new": "", "text": ""}, if_absent=True)
    assert table.get("new") is None
    assert table.delete_range("tmp:") == 30
    assert [entry.key for entry in table.scan()] == [b"hits", b"text"]


def test_ranges_span_shards_but_conditional_writes_do_not(client: Client) -> None:
    """`default` has four here."""
    client.put_many({f"k{number}": "v" for number in range(50)})
    assert client.count("k") == 50
    with refused_for(flotta.ErrorReason.SEVERAL_SHARDS, flotta.InvalidArgumentError):
        client.conditional().put("k0", "w").put("k1", "w").put("k2", "w").put("k3", "w").commit()
    assert client.delete_range("k", start="k2") == 38
    assert client.count("k") == 12


@pytest.mark.parametrize("shards", [1, 3])
def test_a_range_of_any_length_is_deleted_at_once(client: Client, shards: int) -> None:
    name = f"cleared-{shards}"
    client.create_table(name, shards=shards)
    table = client.table(name)
    for start in range(0, 2_000, 1_000):
        table.put_many({f"k{number:05}": "v" for number in range(start, start + 1_000)}, ttl_ms=3_600_000)
    table.put("l", "stays")
    table.delete_range("k", start="k00010", count=False)
    assert table.count() == 11
    table.put("k00500", "new")
    table.delete_range("k0000", count=False)
    assert [entry.key for entry in table.scan()] == [b"k00500", b"l"]
    table.delete_range(start="l", end="l", count=False)
    assert table.count() == 2
    with pytest.raises(flotta.InvalidArgumentError, match="start"):
        table.delete_range(start=b"x" * 5_000, everything=True, count=False)
    with pytest.raises(flotta.NoTableError, match="nobody"):
        client.table("nobody").delete_range("k", count=False)


def test_a_read_only_table_is_not_changed(client: Client) -> None:
    client.create_table("frozen")
    client.set_table_options("frozen", read_only=True)
    with refused_for(flotta.ErrorReason.READ_ONLY, flotta.PreconditionFailedError):
        client.table("frozen").increment("hits")
    with refused_for(flotta.ErrorReason.READ_ONLY, flotta.PreconditionFailedError):
        client.table("frozen").delete_range(everything=True, count=False)
    assert client.table("frozen").transact(lambda t: t.get("hits")) is None


@pytest.mark.parametrize("shards", [1, 3])
def test_snapshot_ignores_later_writes(client: Client, shards: int) -> None:
    name = f"snapshots-{shards}"
    client.create_table(name, shards=shards)
    table = client.table(name)
    table.put_many({f"k{number:03}": "old" for number in range(200)})
    with table.snapshot() as view:
        table.delete_range("k0")
        table.put_many({f"k{number:03}": "new" for number in range(150, 250)})
        assert (view.count(), table.count()) == (200, 150)
        assert {entry.value for entry in view.scan(page_size=30)} == {b"old"}
        assert [entry.key for entry in view.scan("k1", reverse=True, limit=2)] == [b"k199", b"k198"]
        entry = view.get("k000")
        assert entry is not None and entry.value == b"old" and view.get("k249") is None
    with pytest.raises(flotta.PreconditionFailedError, match="snapshot no longer exists"):
        view.count()


def test_a_transaction_from_a_file(cluster: WholeCluster, client: Client, tmp_path: Path) -> None:
    assert cluster.gateway is not None
    client.create_table("files")
    file = tmp_path / "pay.json"
    options = {
        "if": [{"key": "order:7", "value": "open"}],
        "then": [{"put": "order:7", "value": "paid"}, {"add": "paid"}],
        "else": [{"get": "order:", "prefix": True}],
    }
    file.write_text(json.dumps(options))
    words = ["txn", str(file), "--table", "files", "--gateway", f"127.0.0.1:{cluster.gateway.port}"]
    shell = CliRunner()
    orders = client.table("files")
    orders.put("order:7", "open")
    done = shell.invoke(command_line(), words)
    paid = orders.get("order:7")
    assert paid is not None and paid.value == b"paid"
    assert (done.exit_code, done.stdout) == (0, f"paid\t1\nversion {paid.version}\n")
    again = shell.invoke(command_line(), words)
    assert (again.exit_code, again.stdout) == (3, "order:7\tpaid\n")
    assert "a condition did not hold; the else steps were run" in again.stderr
    results = json.loads(shell.invoke(command_line(), [*words, "--json"]).stdout)
    assert (results["succeeded"], results["version"]) == (False, 0)
    assert [(row["key"], row["value"], row["version"]) for row in results["results"][0]["rows"]] == [
        ("order:7", "paid", paid.version)
    ]
    debit = {"if": [{"key": "paid", "value": "50", "relation": "greater"}], "then": [{"add": "paid", "number": -50}]}
    file.write_text(json.dumps(debit))
    for balance, exit_code, left in (("9", 3, b"9"), ("100", 0, b"50")):
        orders.put("paid", balance)
        assert shell.invoke(command_line(), words).exit_code == exit_code
        assert [entry.value for entry in orders.scan("paid")] == [left]
    file.write_text(json.dumps({"then": [{"add": "paid", "number": -50, "min": 0}]}))
    assert shell.invoke(command_line(), words).stdout.startswith("paid\t0\n")
    assert "below the minimum of 0" in shell.invoke(command_line(), words).stderr
    client.create_table("with-jobs", shards=1, tags=True)
    queue = client.queue("mail", table="with-jobs")
    queue.put("job")
    client.table("with-jobs").put("!row", "v")
    file.write_text(json.dumps({"then": [{"delete": "!", "prefix": True}]}))
    deleted = shell.invoke(command_line(), [*words[:3], "with-jobs", *words[4:], "--json"])
    assert (json.loads(deleted.stdout)["results"], queue.stats().ready) == ([{"count": 1}], 1)
    file.write_text(json.dumps({"then": [{"get": "a"}, {"get": "k" * 2_000}]}))
    refused = shell.invoke(command_line(), words)
    assert refused.exit_code == 2
    assert "then[1].key is 2000 bytes long; the limit is 1024" in refused.stderr.replace("\n        ", " ")
