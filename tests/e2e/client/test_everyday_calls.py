"""Typed tables, `get_many`, `pop`, `update`, conditional commits and waiting for a live copy, on a real server."""

import asyncio
import itertools
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass, field, replace
from itertools import count
from types import SimpleNamespace

import pytest
from flotta import (
    AlreadyExistsError,
    AsyncClient,
    BatchError,
    Client,
    DecodeError,
    Effect,
    Get,
    InvalidArgumentError,
    PayloadTooLargeError,
    Put,
    UnavailableError,
    outside_transaction,
)
from flotta._core.requests.attempts import Attempts
from flotta._sync.commits import transactions
from flotta._sync.scheduling.permit_queues import Permit
from flotta.bulk.undo_writes import UndoWriter
from flotta_proto.flotta.kv_pb2 import ScanRequest

from tests.harness.cluster.dev_process import dev
from tests.harness.gateway.page_tokens import token_of

NAMES = (f"table-{number}" for number in itertools.count())


@dataclass
class Order:
    total: int
    notes: list[str] = field(default_factory=list)


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("dev") / "data", "--shards", "4") as run:
        run.announced()
        yield run.endpoints()["gateway"]


@pytest.fixture
def client(address):
    with Client(address, timeout_ms=60_000) as client:
        yield client


@pytest.fixture
def name(client):
    return client.create_table(next(NAMES)).name


def at_once(count, work):
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(work, range(count)))


def values(entries):
    return [entry and entry.value for entry in entries]


def test_every_kind_of_read_decodes(client, name):
    orders = client.table(name, Order)
    with orders.watch() as changes, orders.live() as copy:
        orders.put_many({"a": Order(1)})
        version, entry, head = orders.batch([Put("b", Order(2)), Get("b"), Get("b", head_only=True)])
        assert (entry.value, head.value, orders.get("a", head_only=True).value) == (Order(2), None, None)
        assert next(changes).rows == [(b"a", Order(1))] and values(next(changes).entries) == [Order(2)]
        copy.wait_for(version)
        copy["a"].notes.append("only mine")
        assert copy.copy() == {b"a": Order(1), b"b": Order(2)}
    both = [Order(1), Order(2)]
    with orders.snapshot() as view, orders.session() as session:
        assert values(view.scan()) == values(orders.scan()) == values(session.get_many(["a", "b"])) == both
    assert values(orders.scan(keys_only=True)) == [None, None]

    def change(t):
        t.get("a").value.notes.append("not written")
        t.put("c", Order(3))
        return values(t.scan()), values(t.get_many(["c", "x", "a", "b", "a"]))

    assert orders.transact(change) == ([*both, Order(3)], [Order(3), None, Order(1), Order(2), Order(1)])
    assert orders.delete_range(everything=True) == 3


def test_undecodable_value_is_kept_and_blocks_no_others(client, name):
    orders, raw = client.table(name, Order), client.table(name)
    with orders.watch() as changes, orders.live() as copy:
        raw.put("bad", "{}")
        copy.wait_for(orders.put("good", Order(1)))
        with pytest.raises(DecodeError) as raised:
            next(changes)
        assert raised.value.change.rows == [(b"bad", b"{}")] and next(changes).rows == [(b"good", Order(1))]
        assert copy["good"] == Order(1) and "bad" in copy and list(copy) == [b"bad", b"good"]
        for read in (copy.get, orders.get, orders.pop, lambda key: orders.update(key, replace), orders.scan):
            with pytest.raises(DecodeError, match="b'bad' does not fit Order: total: Field required"):
                list(read("bad"))
    assert type(orders.batch([Get("bad")], return_errors=True)[0]) is DecodeError
    assert raw.get("bad").value == b"{}"
    with pytest.raises(BatchError, match=r"carried out, but results\[0\] is a DecodeError") as caught:
        orders.conditional().delete("bad", previous=True).commit()
    assert caught.value.effect is Effect.PARTIAL and raw.get("bad") is None


def test_scan_skips_undecodable_rows_on_request(client, name):
    client.table(name).put_many({"a": "x", "b": "x", "c": "1", "d": "x", "e": "2", "f": "3"})
    table = client.table(name, int)
    with table.snapshot() as view:
        for source in (table, view):
            errors = []
            assert values(source.scan(limit=2, on_decode_error=errors.append)) == [1, 2]
            assert [error.key for error in errors] == [b"a", b"b", b"d"]
    with pytest.raises(InvalidArgumentError, match="on_decode_error is of type str"):
        table.scan(on_decode_error="skip")


def test_text_tokens_resume_a_scan(client, name):
    table, token = client.table(name, int), None
    table.put_many({b"\xff" * length: length for length in range(1, 8)})
    for length in range(1, 7):
        page = next(table.scan(page_size=1, token=token).pages())
        token = page.token_text
        assert values(page.entries) == [length] and re.fullmatch(r"[\w-]+", token)
    for corrupt in ("ä", "a", "a b", "====", token[:-2]):
        with pytest.raises(InvalidArgumentError, match="token is corrupt"):
            list(table.scan(token=corrupt))


@pytest.mark.parametrize(("bound", "reverse"), [(b"of:a", False), (b"of:z", True)])
def test_edited_token_returns_no_rows_outside_the_prefix(client, bound, reverse):
    client.put_many({"of:ann": "1", "of:bob": "2", "of:cy": "3"})
    token = token_of(ScanRequest(prefix=b"of:bob", reverse=reverse), bound)
    with pytest.raises(InvalidArgumentError, match="token leads outside the range"):
        list(client.scan("of:bob", reverse=reverse, token=token))


def test_updates_in_a_transaction_keep_unknown_fields_and_ttl(client, address, name):
    rows = client.table(name, dict)
    rows.put("a", {"total": 0, "plan": "paid"}, ttl_ms=3_600_000)
    expiry_ms = rows.get("a").expire_time_ms

    def add(order):
        return Order(order.total + 1)

    async def change(t):
        assert await t.update("b", add) is None
        assert await t.update("b", add, default=Order(5)) == Order(6)
        await asyncio.gather(*(t.update(key, add) for key in "aaab"))

    async def run():
        async with AsyncClient(address, timeout_ms=60_000) as other:
            await other.table(name, Order).transact(change)

    asyncio.run(run())
    assert values(rows.scan()) == [{"total": 3, "notes": [], "plan": "paid"}, {"total": 7, "notes": []}]
    assert [entry.expire_time_ms for entry in rows.scan()] == [expiry_ms, 0]


def test_if_value_compares_decoded_json(client, name):
    raw, sets = client.table(name), client.table(name, set[int])
    raw.put_many({"same": "[1,2]", "reordered": "[2,1]", "other": "[3]", "bad": "x", "runs": "[0]"})
    holds = {"same": "==", "reordered": "==", "other": "!=", "bad": "!=", "missing": None}
    for runs, (key, relation, needed) in enumerate(itertools.product(holds, ("==", "!="), ("same", "missing")), 1):
        commit = sets.conditional().if_value(key, {1, 2}, relation).if_exists(needed)
        expected = holds[key] == relation and needed == "same"
        assert commit.commit().succeeded == expected
        commit.put("runs", {runs}, previous=True).otherwise().get("missing").put("runs", {runs}, previous=True)
        outcome = commit.commit()
        results = [entry and entry.value for entry in outcome.results]
        assert (outcome.succeeded, results) == (expected, [{runs - 1}] if expected else [None, {runs - 1}])


@pytest.mark.parametrize(
    ("first", "then", "expected"), [("[2,1]", "[3]", False), ("[2,1]", "[1, 2]", True), ("[3]", "[2,1]", True)]
)
def test_if_value_sees_a_write_after_its_read(client, name, monkeypatch, first, then, expected):
    raw, commit, writes = client.table(name), transactions.commit, [then]

    def write_after_read(calls, txn, *rest):
        response = commit(calls, txn, *rest)
        if response.results and writes:
            raw.put("a", writes.pop())
        return response

    raw.put("a", first)
    monkeypatch.setattr(transactions, "commit", write_after_read)
    steps = client.table(name, set[int]).conditional().if_value("a", {1, 2}).put("n", {1}, previous=True)
    outcome = steps.otherwise().put("n", {-1}, previous=True).commit()
    assert (outcome.succeeded, outcome.results) == (expected, [None])
    assert raw.get("n").value == (b"[1]" if expected else b"[-1]")


def test_failed_if_value_reads_a_key_that_keeps_changing(client, name, monkeypatch):
    table, commit, totals = client.table(name, Order), transactions.commit, []

    def write_first(calls, txn, *rest):
        assert len(totals) < 10, "the commit is starving"
        totals.append(len(totals) + 1)
        table.put("a", Order(totals[-1]))
        return commit(calls, txn, *rest)

    monkeypatch.setattr(transactions, "commit", write_first)
    outcome = table.conditional().if_value("a", Order(0)).delete("a").otherwise().get("b").get("a").commit()
    assert (outcome.succeeded, outcome.results[0], outcome.results[1].value) == (False, None, Order(totals[-1]))


def test_if_value_succeeds_at_a_hot_key(client, name, monkeypatch):
    table, commit, puts = client.table(name, Order), transactions.commit, []

    def write_first(calls, txn, *rest):
        assert len(puts) < 30, "the commit is starving"
        puts.append(writer.submit(table.put, "a", Order(len(puts) + 1)))
        wait(puts, timeout=0.05)
        return commit(calls, txn, *rest)

    table.put("a", Order(-1))
    monkeypatch.setattr(transactions, "commit", write_first)
    with ThreadPoolExecutor(1) as writer:
        assert table.conditional().if_value("a", Order(0), "!=").put("b", Order(7)).commit().succeeded
    assert table.get("b").value == Order(7) and all(put.result() for put in puts)


def test_many_key_calls_span_shards(client):
    keys = [f"many:{number}" for number in range(2_100)]
    client.put_many({key: key for key in keys[::2]})
    assert values(client.get_many(iter(keys))) == [None if at % 2 else key.encode() for at, key in enumerate(keys)]
    with pytest.raises(InvalidArgumentError, match=r"keys\[2100\] is 0 bytes long"):
        client.delete_many([*keys, ""])
    with pytest.raises(InvalidArgumentError, match="it must be a list of keys"):
        client.delete_many("many:0")
    assert (client.delete_many(keys), client.count("many:"), client.get_many([])) == (1_050, 0, [])


def test_values_can_exceed_one_response(client, name):
    table, large = client.table(name), bytes(9 << 20)
    table.put("a", large)
    assert values(table.get_many(["a", "x", "a"])) == [large, None, large]
    assert table.pop("a").value == large


def test_put_many_writes_its_shards_at_the_same_time(client, monkeypatch):
    answer_to, together = transactions.answer_to, threading.Barrier(4, timeout=60)

    def meeting(calls, txn, *rest):
        if len(txn.success) < 40:
            together.wait()
        return answer_to(calls, txn, *rest)

    monkeypatch.setattr(transactions, "answer_to", meeting)
    client.put_many({f"wide:{number}": "v" for number in range(40)})
    assert client.count("wide:") == 40


def test_each_entry_is_popped_by_one_caller(client, name):
    table = client.table(name, int)
    table.put_many({f"{number}": number + 1 for number in range(10)})
    popped = at_once(8, lambda _: values(table.pop(f"{number}") for number in range(10)))
    assert sorted(filter(None, itertools.chain(*popped))) == list(range(1, 11))


def test_update_keeps_the_ttl_and_needs_a_default_to_create(client, name):
    counts = client.table(name, int)
    assert counts.update("n", lambda old: old + 1) is None and counts.get("n") is None
    assert counts.update("n", lambda old: old + 1, default=0, ttl_ms=3_600_000) == 1
    first = counts.get("n")
    assert counts.update("n", lambda old: old + 1) == 2 and counts.increment("n") == 3
    assert counts.get("n").expire_time_ms == first.expire_time_ms
    counts.update("n", int, persist=True)
    assert counts.get("n").expire_time_ms == 0


def test_threads_and_tasks_queue_at_a_hot_key(client, address, name):
    counts, runs = client.table(name, int), []

    def add(old):
        runs.append(old)
        return old + 1

    def work(number):
        for _ in range(5):
            if number % 2:
                counts.update("n", add)
            else:
                counts.transact(lambda t: t.put("n", add(t.get("n").value)))

    async def tasks():
        async with AsyncClient(address, timeout_ms=60_000) as other:
            await asyncio.gather(*(other.table(name, int).update("n", add) for _ in range(160)))

    counts.put("n", 0)
    at_once(32, work)
    asyncio.run(tasks())
    assert counts.get("n").value == 320
    assert len(runs) <= 2 * 320 + 32, "without permits, nearly every run conflicts with all others"
    assert not client._calls.cluster.permit_queues


def test_value_passed_between_permit_holders_is_checked_against_other_processes(address, name):
    clients = [Client(address, timeout_ms=60_000) for _ in range(2)]
    at_once(8, lambda at: [clients[at % 2].table(name, int).update("n", lambda n: n + 1, default=0) for _ in range(10)])
    assert clients[0].table(name, int).get("n").value == 80
    for client in clients:
        client.close()


def test_conditional_commit_runs_one_branch(client, name):
    table = client.table(name, int)
    version = table.put("a", 1)

    def holds(condition):
        return bool(condition(table.conditional()).put("branch", 1).otherwise().put("branch", 0).commit())

    assert holds(lambda c: c.if_exists("a").if_absent("b").if_empty("c").if_version("a", version).if_value("a", 1))
    assert holds(lambda c: c.if_version("a", 0, ">").if_value("a", 2, "!=").if_version("b", 0))
    for broken in (lambda c: c.if_absent("a"), lambda c: c.if_empty("a"), lambda c: c.if_value("b", 1, "!=")):
        assert not holds(broken) and table.get("branch").value == 0
    steps = table.conditional().put("a", 5, previous=True).increment("a", 2).get("a").touch("a", ttl_ms=60_000)
    outcome = steps.scan("a").count().delete("none").delete_range("b").count(start="z", end="z").commit()
    old, total, new, touched, scanned, *counts = outcome.results
    assert (old.value, total, new.value, touched, values(scanned), counts) == (1, 7, 7, True, [7], [2, False, 1, 0])
    assert table.get("a").version == outcome.version
    with pytest.raises(InvalidArgumentError, match="values of float do not sort"):
        client.table(name, float).conditional().if_value("a", 10, "<")
    assert client.table(name, str).conditional().if_value("a", "8", "<").commit()
    with pytest.raises(InvalidArgumentError, match="must come first"):
        steps.if_exists("a")


@pytest.mark.parametrize(("kind", "ten"), [(bytes, "10"), (int, 10), (str, "10")])
def test_conditions_compare_a_counter_as_a_number(client, name, kind, ten):
    raw, table = client.table(name), client.table(name, kind)
    raw.increment("pears", 9)
    take = table.conditional().if_value("pears", ten, ">").increment("pears", -11).otherwise().increment("pears", 91)
    assert [(outcome.succeeded, outcome.results) for outcome in (take.commit(), take.commit())] == [
        (False, [100]),
        (True, [89]),
    ]


def test_concurrent_commits_never_overdraw_a_counter(client, name):
    stock = client.table(name, int)
    stock.put("pears", 21)
    take = stock.conditional().if_value("pears", 1, ">").increment("pears", -2)
    taken = at_once(8, lambda _: sum(take.commit().succeeded for _ in range(3)))
    assert (sum(taken), stock.get("pears").value) == (10, 1)


def test_persist_removes_a_ttl(client, name):
    table = client.table(name)
    removals = (
        lambda: table.persist("a"),
        lambda: table.conditional().persist("a").commit().results[0],
        lambda: table.update("a", bytes, persist=True),
        lambda: table.transact(lambda t: t.update("a", bytes, persist=True)),
    )
    for remove in removals:
        assert not remove()
        table.put("a", "v", ttl_ms=3_600_000)
        assert remove()
        assert table.pop("a").expire_time_ms == 0


def test_scan_in_a_conditional_commit_is_never_silently_truncated(client, name):
    table = client.table(name)
    table.put_many({key: bytes(600_000) for key in "abc"})
    scans = table.conditional().scan().scan(limit=1)
    with pytest.raises(BatchError, match="return_errors=True") as caught:
        scans.commit()
    assert caught.value.effect is Effect.NONE
    whole, first = scans.commit(return_errors=True).results
    assert type(whole) is PayloadTooLargeError and len(first) == 1


FORKING_READER = """
import os, sys, flotta

with flotta.Client(sys.argv[1]) as client, client.live("bounded:", max_staleness_ms=600_000) as copy:
    client.put("bounded:key", "1")
    if os.fork() == 0:
        print(copy["bounded:key"], flush=True)
        os._exit(0)
    os.wait()
"""


def test_bounded_live_copy_is_proven_again_in_a_forked_child(address):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKING_READER, address]
    assert subprocess.check_output(command, text=True, timeout=120) == "b'1'\n"


def test_a_live_copy_reports_changes_and_waits_for_the_right_shard(client, caplog):
    with client.live("live:") as copy:
        seen, reported = [], threading.Semaphore(0)
        copy.on_change(lambda _: 1 / 0)
        copy.on_change(lambda change: (seen.append(copy[change.rows[0][0]]), reported.release()))
        for number in range(8):
            key = f"live:{number}"
            copy.wait_for(version := client.put(key, key), key)
            assert copy[key] == key.encode() and reported.acquire(timeout=60)
        assert len(seen) == 8 == caplog.text.count("ZeroDivisionError")
        with pytest.raises(InvalidArgumentError, match="key is missing: the table has 4 shards"):
            copy.wait_for(version)
        with pytest.raises(UnavailableError, match="did not reach"):
            copy.wait_for(version + 1_000, key, timeout_ms=20)


def test_several_callers_create_one_table(client):
    name = next(NAMES)
    assert len({made.table_id for made in at_once(4, lambda _: client.create_table(name, exist_ok=True))}) == 1
    with pytest.raises(AlreadyExistsError, match="has no tags"):
        client.create_table(name, tags=True, exist_ok=True)


def test_a_caller_that_never_releases_its_permit_loses_it(client, name, monkeypatch):
    def write(t):
        t.put("n", str(t.get("n")))

    monkeypatch.setattr("flotta._sync.scheduling.permit_queues.PERMIT_S_MAX", 0.01)
    queues = client._calls.cluster.permit_queues
    abandoned = Permit(queues, Attempts(60_000), write.__code__)
    at_once(1, lambda _: abandoned.wait({(name, b"n"): 1}))
    client.table(name).transact(write)
    assert not queues


def test_only_writers_of_the_updated_keys_need_a_permit(client, name):
    table, queues, seen = client.table(name, int), client._calls.cluster.permit_queues, []
    table.put_many({"config": 0, "own": 0, "hot": 0})

    def work(t):
        t.get("config"), t.put("own", t.get("own").value + 1), t.put("hot", t.get("hot").value + 1)
        seen.append(list(queues))
        if len(seen) == 1:
            with outside_transaction():
                table.increment("hot")
        else:
            at_once(1, lambda _: table.transact(lambda reader: reader.get("hot")))
            assert len(queues[name, b"hot"].holders) == 1, "a reader has waited, and taken the permit away"

    table.transact(work)
    assert seen == [[], [(name, b"own"), (name, b"hot")]] and not queues


def test_slow_response_does_not_advance_the_time_that_undo_uses(client, name, monkeypatch):
    table = client.table(name, int)
    table.put("n", 1)
    slow_clock = count(step=7_200)
    monkeypatch.setattr("flotta.bulk.undo_writes.time", SimpleNamespace(monotonic=slow_clock.__next__))
    assert 0 <= UndoWriter(client, name).time_ms(b"n") - table.get("n").update_time_ms < 3_600_000
