"""Indexes through the blocking client, and duplicates through every way to write."""

import pickle
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from functools import partial
from unittest import mock

import flotta
import grpc
import pytest
from flotta import (
    DuplicateError,
    IndexField,
    InvalidArgumentError,
    NoIndexError,
    PreconditionFailedError,
    outside_transaction,
)
from flotta._core.requests.retries import raise_in_doubt
from flotta_cluster.error_info import ErrorReason
from flotta_coordinator.core.indexes.index_reports import IndexReports
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_proto.regatta import regatta_pb2, regatta_pb2_grpc
from flotta_replica.registry import Registry
from flotta_storage.requests import replies

from tests.harness.cluster.whole_cluster import ANY, running_in_thread
from tests.harness.refusals import has_reason, refused_for
from tests.harness.refusals import refusal_transcript as refusal_transcript

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
registry = Registry()


@registry.command("register")
def register(txn, key):
    txn.put(key, b'{"email":"x"}')


@dataclass
class User:
    email: str | None
    score: float | None = None
    seen: datetime = NOON


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    options = {
        "nodes": 1,
        "backup_dir": None,
        "of_gateway": {"regatta_listen": ANY},
        "of_nodes": {"functions": __name__},
    }
    with running_in_thread(tmp_path_factory.mktemp("indexes"), **options) as (loop, whole):
        loop.run(whole.create(1, 1))
        yield whole


@pytest.fixture(scope="module")
def client(cluster):
    with flotta.Client(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=20_000) as made:
        yield made


@pytest.fixture
def new_table(client, request):
    def create(**options):
        return client.table(client.create_table(request.node.name, **options).name, User)

    return create


def keys(entries):
    return "".join(entry.key.decode() for entry in entries)


def test_queries_merge_shards_in_the_order_of_the_index(client, new_table, request):
    users, progress = new_table(shards=3), []
    users.put_many({"a": User("x", 2.5), "b": User("x", -1), "c": User("x"), "d": User("xy", 0), "e": User(None)})
    client.table(request.node.name).put("f", "not JSON")
    index = users.create_index("best", ["email", "score"], strict=False, on_progress=progress.append)
    assert [entry.value for entry in index.invalid()] == [b"not JSON"]
    users.delete("f")
    assert (progress[-1].state, progress[-1].shards_ready, progress[-1].rows) == ("ready", 3, 6)
    assert keys(index.scan(page_size=2)) == keys(index.scan(reverse=True, page_size=2))[::-1] == "ecbad"
    assert [keys(index.scan("x", end=2.5)), keys(index.scan("x", start=0)), keys(index.scan(None))] == ["b", "a", "e"]
    assert (index.count(), index.get("xy", -0.0).value, index.get("x", 7)) == (5, User("xy", 0), None)
    assert pickle.loads(pickle.dumps(index)).count("x", consistency=flotta.Consistency.EVENTUAL) == 3
    with users.snapshot() as view:
        users.put("a", User("x", -1))
        assert (keys(view.index("best").scan("x")), keys(index.scan("x"))) == ("cba", "cab")
    with pytest.raises(DuplicateError, match="b'a' and b'b'"):
        index.get("x", -1)


def test_none_is_a_value_but_not_a_bound(new_table):
    users = new_table()
    users.put_many({"a": User("x"), "b": User(None)})
    index = users.create_index("email", ["email"])
    for bound in ("prefix", "start", "end"):
        for query in (
            index.scan,
            index.count,
            lambda **bounds: users.transact(lambda t: t.index("email").scan(**bounds)),
            lambda **bounds: users.transact(lambda t: t.index("email").count(**bounds)),
        ):
            with pytest.raises(InvalidArgumentError, match=f"{bound} is None.*omit the argument"):
                query(**{bound: None})
    assert keys(index.scan(None)) == "b"
    assert index.count() == 2


def test_bad_queries_and_values_are_refused(new_table):
    users = new_table()
    users.put_many({"a": User("x"), "b": User("x")})
    index, other = users.create_index("seen", ["email", "seen"]), users.create_index("other", ["email"])
    token, naive = next(index.scan("x", page_size=1).pages()).token_text, NOON.replace(tzinfo=None)
    assert keys(index.scan("x", token=token)) == "b"
    assert index.count("x", NOON.astimezone(timezone(timedelta(hours=2)))) == 2
    for call, message in (
        (lambda: index.count(5), "field 'email' is of type int; it must be str"),
        (lambda: index.count("x", start=NOON.date()), "start for field 'seen' is of type date"),
        (lambda: index.count("x", naive), "must have a time zone"),
        (lambda: index.count("x", NOON, end=1), "a bound for another"),
        (lambda: index.count(start="b", end="a"), "start comes after end"),
        (lambda: index.count("x" * 600), "the limit is 512"),
        (lambda: index.get("x"), "got values for 1"),
        (lambda: list(index.scan("y", token=token)), "from another scan"),
        (lambda: list(other.scan("x", token=token)), "from another index"),
        (lambda: users.index("a b"), "index name"),
        (lambda: users.put("c", User("x", seen=naive)), "does not fit index 'seen' at the field 'seen'"),
        (lambda: users.put("c", User("x", seen=naive)), "Store rows of other kinds in another table"),
        (lambda: users.update("a", lambda _: User("x" * 600)), "at most 512 encoded bytes"),
    ):
        with pytest.raises(InvalidArgumentError, match=message):
            call()
    users.drop_index("seen")
    with pytest.raises(NoIndexError):
        index.count()
    users.put("c", User("x", seen=naive))


def test_unique_index_fails_on_duplicates_until_they_are_repaired(client, new_table):
    users = new_table()
    users.put_many({"a": User("x"), "b": User("x")})
    create = partial(users.create_index, "email", ["email"], unique=True)
    with pytest.raises(DuplicateError, match="b'a' and b'b'"):
        create()
    assert [info.state for info in users.indexes()] == ["failed"]
    with refused_for(ErrorReason.INDEX_FAILED, PreconditionFailedError):
        users.index("email").count()
    users.delete("b")
    assert create().count() == create(exist_ok=True).count() == 1
    for again in (create, partial(create, unique=False, exist_ok=True)):
        with pytest.raises(flotta.AlreadyExistsError):
            again()
    users.drop_index("email")
    users.put("b", User("x"))
    users.drop_index("email", missing_ok=True)
    for call in (users.index("email").count, users.index("email").wait, partial(users.drop_index, "email")):
        with pytest.raises(NoIndexError):
            call()
    for call in (client.table("missing").indexes, client.table("missing").index("email").count):
        with pytest.raises(flotta.NoTableError):
            call()


def test_build_continues_after_its_wait_times_out(new_table):
    users = new_table()
    with mock.patch.object(IndexReports, "finished_builds", return_value=()):
        index = users.create_index("email", ["email"], wait=False)
        with pytest.raises(flotta.UnavailableError):
            index.wait(timeout_ms=1)
        with refused_for(ErrorReason.INDEX_BUILDING, PreconditionFailedError):
            index.count()
    assert index.wait().state == "ready"


def test_creation_whose_wait_times_out_has_had_an_effect(new_table):
    users = new_table()
    with (
        mock.patch.object(IndexReports, "finished_builds", return_value=()),
        pytest.raises(flotta.UnavailableError) as caught,
    ):
        users.create_index("email", ["email"], timeout_ms=2_000)
    assert caught.value.effect is flotta.Effect.PARTIAL
    assert users.index("email").wait().state == "ready"


def test_query_within_a_tag_reads_one_shard(new_table):
    users = new_table(shards=3, tags=True)
    index = users.create_index("email", ["$tag", "email"], unique=True)
    rows = {"{a}": b"{a}1", "{é b}": "{é b}1".encode(), b"\xff": b"{\xff}1", flotta.key(tag=7): flotta.key(1, tag=7)}
    users.put_many(dict.fromkeys(rows.values(), User("x")))
    for tag, key in rows.items():
        (page,) = index.scan(tag).pages()
        assert ([entry.key for entry in page.entries], len(page.revisions)) == ([key], 1)
    assert index.count() == len(rows)


def test_duplicate_fails_every_write_whole_and_without_a_retry(new_table, monkeypatch):
    make_reply = replies._reply

    def reworded(request, code, message, *details, **fields):
        """With other words, only the typed field can identify the error."""
        message = message.replace("duplicate value in unique index", "a duplicate value of")
        return make_reply(request, code, message, *details, **fields)

    monkeypatch.setattr(replies, "_reply", reworded)
    users, taken, runs = new_table(shards=3, tags=True), User("x"), []
    users.put_many({"{a}1": taken, "{a}2": User("y")})
    users.create_index("email", ["$tag", "email"], unique=True)

    def write(names, t):
        runs.append(names)
        for name in names:
            t.get(name)
            t.put(name, taken)

    groups = [["{a}3"], *[["{a}3", "{b}3"], ["{b}3", "{a}3"]] * 2]  # each shard decides, and the router has its fence
    for call in (
        partial(users.put, "{a}3", taken),
        partial(users.call, "register", b"{a}3", key="{a}"),
        partial(users.session().put, "{a}3", taken),
        partial(users.update, "{a}2", lambda _: taken),
        users.conditional().if_exists("{a}1").put("{a}3", taken).commit,
        *(partial(users.put_many, dict.fromkeys(names, taken)) for names in groups),
        *(partial(users.transact, partial(write, names), request_id=key) for key in ("", "own") for names in groups),
    ):
        with pytest.raises(DuplicateError) as caught:
            call()
        assert pickle.loads(pickle.dumps(caught.value)).index == "email"
        assert keys(users.scan()) == "{a}1{a}2"
    assert runs == groups * 2
    with mock.patch("flotta._core.messages.duplicate_index", return_value=""):  # as in SDKs without indexes
        for names in groups:
            with pytest.raises(
                flotta.FlottaError, match="a duplicate value of", check=has_reason(ErrorReason.DUPLICATE_VALUE)
            ):
                users.put_many(dict.fromkeys(names, taken))
            assert keys(users.scan()) == "{a}1{a}2"
    first, second = users.call_many(
        [flotta.Call("register", key, key=key) for key in (b"{c}1", b"{c}2")], return_errors=True
    )
    assert (first, type(second)) == (None, DuplicateError)
    assert [
        type(result) for result in users.batch([flotta.Put(key, taken) for key in groups[1]], return_errors=True)
    ] == [
        DuplicateError,
        int,
    ]


def test_duplicate_that_comes_from_a_stale_read_is_a_conflict(new_table):
    users, runs = new_table(shards=3, tags=True), []
    users.create_index("number", ["$tag", "score"], unique=True)
    users.put("{a}next", User(None, 1))

    def take_number(t):
        runs.append(number := t.get("{a}next").value.score)
        if len(runs) == 1:
            with outside_transaction():
                users.put_many({"{a}next": User(None, 2), "{b}rival": User(None, 1)})
        t.put("{a}next", User(None, number + 1))
        t.put("{b}mine", User(None, number))

    users.transact(take_number)
    assert runs == [1, 2]


def test_other_faces_report_duplicates(cluster, client):
    client.create_table("armada")
    for table in (client, client.table("armada")):
        table.create_index("n", [IndexField("n", int)], unique=True)
        table.put("a", value := b'{"n":1}')
    with grpc.insecure_channel(f"127.0.0.1:{cluster.gateway.port}") as channel:
        response = KvGatewayStub(channel).Put(kv.PutRequest(key=b"b", value=value))
        assert response.status.code == kv.Status.PRECONDITION_FAILED
        raise_in_doubt(response)  # a duplicate settles the outcome of a retried write
        with pytest.raises(grpc.RpcError, match="duplicate value in unique index 'n'"):
            regatta_pb2_grpc.KVStub(channel).Put(regatta_pb2.PutRequest(table=b"armada", key=b"b", value=value))
