"""`transact` over keys of several shards and tables, against a real cluster."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import dataclass

import pytest
from flotta import (
    Client,
    InvalidArgumentError,
    NoTableError,
    OutcomeUnknownError,
    UnavailableError,
    outside_transaction,
)
from flotta._sync.commits.transactions import COMMIT
from flotta_cluster.errors import InvalidArgument, Unauthenticated
from flotta_gateway.app import start as start_gateway
from flotta_gateway.cross_shard.attempt_driver import AttemptDriver
from flotta_gateway.cross_shard.commit import CrossShardCommits
from flotta_gateway.dispatch.permissions import Permissions
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta.storage_pb2 import DECIDE, PREPARE, Reply
from flotta_runtime.rpc.native_port import NativePort
from flotta_runtime.security.method_access import Access
from flotta_storage.requests import replies

from tests.harness.cluster.whole_cluster import ANY
from tests.integration.transactions.transact_cluster import (
    ACROSS,
    ONE_SHARD,
    client_fixture,  # noqa: F401 - a fixture
    commits_of,
    served_fixture,  # noqa: F401 - a fixture
)


@dataclass
class Order:
    total: int
    paid: bool


def transfer(source, target):
    def move(t):
        first, second = t.get_many([source, target])
        t.put(source, str(int(first.value) - 1))
        t.put(target, str(int(second.value) + 1))

    return move


def balances(reader, keys="abcd"):
    return [int(entry.value) for entry in reader.get_many(list(keys))]


def test_two_tables_change_together(client):
    def pay(t):
        balance = t.get("a")
        t.put("a", str(int(balance.value) - 30))
        t.table("orders", Order).put("7", Order(total=30, paid=True))
        assert [entry.value for entry in t.table("orders").scan("7")] == [b'{"total":30,"paid":true}']
        return t.table("orders")

    view = client.transact(pay)
    assert (balances(client, "a"), client.table("orders", Order).get("7").value) == ([70], Order(30, True))
    with pytest.raises(InvalidArgumentError, match="was committed before"):
        view.delete("7")


def test_only_multi_shard_commits_cross_and_a_written_key_decides(client, monkeypatch):
    sent = commits_of(client, monkeypatch)
    for keys in ("ab", "cd", "ae"):
        client.transact(transfer(*keys))
    assert [service for service, _ in sent] == [ONE_SHARD, ACROSS, ACROSS, ONE_SHARD]
    assert sent[0][1].ctx.request_id != sent[1][1].ctx.request_id
    assert balances(client, "abcde") == [98, 101, 99, 101, 101]

    client.table("orders").transact(lambda t: (t.get("none"), t.table("default").get("a"), pay_in(t.table("default"))))
    first = sent[-1][1].tables[0]
    assert (first.name, first.txn.compares[0].key) == ("default", b"b")


def pay_in(t):
    t.put("b", str(int(t.get("b").value) + 1))


def test_concurrent_transfers_keep_their_sum(client):
    def work(keys):
        sums = set()
        for _ in range(5):
            client.transact(transfer(*keys))
            sums.add(sum(client.transact(balances)))
        return sums

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(work, ["ab", "bc", "ca", "ad"])) == [{400}] * 4
    assert balances(client) == [95, 100, 100, 105]


def test_error_on_stale_rows_of_another_table_reruns_function(client):
    orders, valid = client.table("orders"), []
    orders.put("state", "old")

    def fail(t):
        t.get("a")
        state = t.table("orders").get("state").value
        if state == b"old":
            with outside_transaction():
                orders.put("state", "new")
        valid.append(t.commit(write=False))
        t.delete("a")
        raise ValueError(state)

    with pytest.raises(ValueError, match="new"):
        client.transact(fail)
    assert (valid, balances(client, "a")) == ([False, True], [100])


def test_a_missing_table_changes_nothing(client):
    with pytest.raises(NoTableError, match="nowhere"):
        client.transact(lambda t: (t.delete("a"), t.table("nowhere").put("k", "v")))
    assert balances(client, "a") == [100]


def test_retried_commit_is_applied_once(client, monkeypatch):
    commits_of(client, monkeypatch, lose_first_answer_of=ACROSS)
    client.transact(transfer("a", "b"))
    assert balances(client, "ab") == [99, 101]


def count_with_receipt(t):
    """The transaction's own table decides."""
    t.put("receipt", "")
    pay_in(t.table("default"))


def test_first_two_table_commit_of_a_client_is_retried(client, monkeypatch):
    commits_of(client, monkeypatch, lose_first_answer_of=ACROSS)
    client.table("orders").transact(count_with_receipt)
    assert balances(client, "b") == [101]


def test_a_retry_writes_nothing_if_the_deciding_table_was_replaced(client, monkeypatch):
    def replace_table():
        monkeypatch.undo()
        client.drop_table("receipts")
        client.create_table("receipts", shards=1)

    client.create_table("receipts", shards=1)
    commits_of(client, monkeypatch, lose_first_answer_of=ACROSS, meanwhile=replace_table)
    with pytest.raises(OutcomeUnknownError, match="receipts was dropped and created again"):
        client.table("receipts").transact(count_with_receipt)
    assert balances(client, "b") == [101]


def test_in_doubt_commit_continues_across_shards_and_excludes_its_duplicate(client, monkeypatch):
    sent = commits_of(client, monkeypatch, lose_first_answer_of=ONE_SHARD)
    client.transact(lambda t: (t.get("a"), pay_in(t)))
    assert balances(client, "ab") == [100, 101]
    monkeypatch.undo()
    late = client._calls.cluster.exchange(COMMIT, sent[0][1], client._calls.attempts(None))
    assert "request_id was already used" in late.status.message, "it would be applied after a merge"


def test_a_refusal_after_a_lost_answer_proves_nothing(client, monkeypatch):
    sent = commits_of(client, monkeypatch, lose_first_answer_of=ACROSS)
    with pytest.raises(OutcomeUnknownError):
        client.transact(lambda t: (t.delete("a"), t.table("nowhere").delete("b")))
    assert [name for name, _ in sent] == [ACROSS]


def test_gateway_with_the_setting_off_refuses(served, client):
    reason = "`cross_shard_transactions` turned off"
    loop, cluster = served
    client.transact(transfer("a", "b"))
    where = {"listen": ANY, "http_listen": ANY, "coordinators": (cluster.coordinator,)}
    gateway = loop.run(start_gateway(GatewaySettings(cross_shard_transactions=False, **where, **cluster.shared)))
    try:
        with Client(f"127.0.0.1:{gateway.port}", timeout_ms=30_000) as other:
            other._calls.cluster.layouts.update(client._calls.cluster.layouts)  # as after a change of gateways
            with pytest.raises(InvalidArgumentError, match=r"must be in one shard.*with tags") as refused:
                other.transact(transfer("a", "b"))
            assert reason in refused.value.__notes__[0]
            with pytest.raises(InvalidArgumentError, match="pass atomic=False"):
                other.put_many({"a": "0", "b": "0"})
            with pytest.raises(InvalidArgumentError, match=reason):
                other.transact(lambda t: (t.delete("a"), t.table("orders").delete("7")))
    finally:
        loop.run(gateway.stop())
    assert balances(client, "ab") == [99, 101]


def test_a_live_copy_waits_for_a_row_whose_version_it_has_passed(served, client, monkeypatch):
    async def prepare_then_put(commit, *arguments):
        verdicts = await prepare(commit, *arguments)
        versions.append(await served[1].client.put("e", "between the prepare and the finish"))
        return verdicts

    prepare, versions, resumed = AttemptDriver._prepare, [], threading.Event()
    monkeypatch.setattr(AttemptDriver, "_prepare", prepare_then_put)
    with client.live() as copy:
        copy.wait_for(client.get("a").version, "a")  # from before the copy was loaded
        copy.on_change(lambda change: change.rows[0][0] != b"e" or resumed.wait())
        try:
            client.transact(lambda t: (transfer("b", "a")(t), t.table("orders").get("7")))  # no fast path for this
            copy.wait_for(versions[0], "e")
            version = client.get("a").version
            with pytest.raises(UnavailableError):
                copy.wait_for(version, "a", timeout_ms=50)
        finally:
            resumed.set()
        copy.wait_for(version, "a")
        assert copy["a"] == b"101"


@pytest.mark.parametrize("is_revoked", [False, True])
def test_python_continues_a_commit_whose_verdict_the_router_has_lost(client, monkeypatch, is_revoked):
    def refuse(*_):
        raise Unauthenticated("the token was revoked")

    def lose_the_verdict(request, *arguments, **fields):
        # The router has the odd numbers. It may still be retrying a query for the previous test's commit.
        is_ours = any(message.ctx.request_id == request.request_id for _, message in sent)
        if request.kind != DECIDE or request.call % 2 == 0 or not is_ours:
            return done(request, *arguments, **fields)
        lost.append(request)
        if is_revoked:
            monkeypatch.setattr(Access, "let_in", refuse)
            monkeypatch.setattr(Permissions, "caller", refuse)
        return Reply(call=request.call, code="TIMEOUT")

    done, lost = replies.done, []
    client.transact(transfer("a", "b"))
    sent = commits_of(client, monkeypatch)
    monkeypatch.setattr(replies, "done", lose_the_verdict)
    with pytest.raises(OutcomeUnknownError, match="may have committed") if is_revoked else nullcontext():
        client.transact(transfer("a", "b"))
    assert len({request.request_id for request in lost}) == 1 and balances(client, "ab") == [98, 102]


def test_unresolvable_lost_attempt_leaves_time_for_the_retry(client, monkeypatch):
    def lose_the_verdict(request, *arguments, **fields):
        if request.kind == DECIDE and request.call % 2:
            return Reply(call=request.call, code="TIMEOUT")
        return done(request, *arguments, **fields)

    async def stay_silent(driver, attempt, until_ms=0, **options):
        spare_ms.append(driver._sender.deadline_ms - (until_ms or driver._sender.deadline_ms))
        return await ask_home(driver, attempt, 1, **options)  # a deadline that has passed

    done, ask_home, spare_ms = replies.done, AttemptDriver._ask_home, []
    client.transact(transfer("a", "b"))
    monkeypatch.setattr(replies, "done", lose_the_verdict)
    monkeypatch.setattr(AttemptDriver, "_ask_home", stay_silent)
    client.transact(transfer("a", "b"))
    assert len(spare_ms) == 1 and spare_ms[0] > 0 and balances(client, "ab") == [98, 102]


def test_commit_timeout_includes_the_router_attempt(client, monkeypatch):
    def refuse_the_router(request, *arguments, **fields):
        if request.kind == PREPARE and request.call % 2:
            return Reply(call=request.call, code="TIMEOUT")
        return done(request, *arguments, **fields)

    def begin_an_hour_later(port, unary):
        begin(port, (*unary[:6], *[(age_ms + 3_600_000, attempts) for age_ms, attempts in unary[6:]]))

    async def note_the_deadline(commits, request, deadline_ms, home_in_doubt, client, **_):
        is_over.append(deadline_ms < commits._routing.clock.monotonic_ms())
        raise InvalidArgument("noted")

    done, begin, is_over = replies.done, NativePort._begin, []
    orders = client.table("orders")
    orders.transact(count_with_receipt)
    monkeypatch.setattr(replies, "done", refuse_the_router)
    monkeypatch.setattr(NativePort, "_begin", begin_an_hour_later)
    monkeypatch.setattr(CrossShardCommits, "commit", note_the_deadline)
    with pytest.raises(InvalidArgumentError, match="noted"):
        orders.transact(count_with_receipt)
    assert is_over == [True]
