"""A typed table whose class has changed since its indexes were created."""

import asyncio
from dataclasses import dataclass
from unittest import mock

import flotta
import pytest
from flotta import AnyOf, DuplicateError, FlottaWarning, IndexField, InvalidArgumentError, Put
from flotta._async.indexes import index_calls as async_index_calls
from flotta._sync.indexes import class_checks, default_checks, index_calls
from flotta_gateway.faces.flotta.indexes import FlottaIndexesService
from pydantic import BaseModel, Field
from pydantic.alias_generators import to_camel

from tests.harness.cluster.whole_cluster import running_in_thread

RENAMED = "covers 'email', but Renamed stores that under 'address'"
EMAIL = [IndexField("email", str)]


class Renamed(BaseModel):
    address: str = Field(alias="email")


@dataclass
class Unrelated:
    mail: str


@dataclass
class Post:
    status: str = "draft"


ANN = Renamed(email="ann")


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("classes"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(1, 1))
        address = f"127.0.0.1:{whole.gateway.port}"
        with flotta.Client(address, timeout_ms=40_000) as client:
            client.create_table("users")
            client.table("users").put("1", '{"email":"ann"}')
            client.table("users").create_index("email", EMAIL, unique=True)
        yield address


@pytest.fixture
def client(address, monkeypatch):
    monkeypatch.setattr(class_checks, "LOOKUP_S", 20)  # for a loaded machine
    with flotta.Client(address, timeout_ms=40_000) as made:
        yield made


@pytest.fixture
def name(client, request):
    return client.create_table(request.node.name[:60]).name


WRITES = {
    "put": lambda users: users.put("2", ANN),
    "session": lambda users: users.session().put("2", ANN),
    "batch": lambda users: users.batch(iter([Put("2", ANN)])),
    "put_many": lambda users: users.put_many({"2": ANN}),
    "update": lambda users: users.update("1", lambda user: user),
    "rewrite": lambda users: users.rewrite(lambda user: user),
    "default": lambda users: users.update("2", lambda user: user, default=ANN),
    "conditional": lambda users: users.conditional().if_absent("1").otherwise().put("2", ANN).commit(),
    "transact": lambda users: users.transact(lambda t: t.put("2", ANN)),
    "view": lambda users: users.transact(lambda t: t.table("users", Renamed).put("2", ANN)),
    "commit": lambda users: users.transact(lambda t: t.put("2", ANN) or t.commit()),
}


@pytest.mark.parametrize("write", WRITES)
def test_renamed_field_cannot_evade_a_unique_index(client, write):
    for _ in range(2):
        with pytest.raises(InvalidArgumentError, match=RENAMED):
            WRITES[write](client.table("users", Renamed))
    assert [entry.value for entry in client.table("users").scan()] == [b'{"email":"ann"}']


def test_refused_class_still_reads_and_deletes(client):
    users = client.table("users", Renamed)
    assert users.batch([flotta.Get("1")])[0].value == ANN
    assert users.transact(lambda t: t.delete("2") or t.get("1")).value == ANN


def test_concurrent_first_writes_share_a_lookup_and_wait_for_it(address):
    async def write(by_alias):
        async with flotta.AsyncClient(address, timeout_ms=20_000) as client:
            users = client.table("users", Renamed, by_alias=by_alias)
            errors = await asyncio.gather(*(users.put(f"new{n}", ANN) for n in range(20)), return_exceptions=True)
            return set(map(type, errors))

    assert asyncio.run(write(by_alias=False)) == {InvalidArgumentError}
    with mock.patch.object(async_index_calls, "list_definitions", wraps=async_index_calls.list_definitions) as lookups:
        assert asyncio.run(write(by_alias=True)) == {DuplicateError}
    assert lookups.call_count == 1


def test_check_needs_no_coordinator(client):
    with (
        mock.patch.object(FlottaIndexesService, "_ask", side_effect=AssertionError),
        pytest.raises(InvalidArgumentError, match=RENAMED),
    ):
        client.table("users", Renamed).put("2", ANN)


def test_failed_lookup_stops_only_the_first_write(client, monkeypatch):
    monkeypatch.setattr(class_checks, "INTERVAL_S", 0)
    posts = client.table("default", Post)
    failing = mock.patch.object(index_calls, "list_definitions", side_effect=flotta.UnavailableError("down"))
    with failing, pytest.raises(flotta.UnavailableError):
        posts.put("1", Post())
    assert posts.put("1", Post())
    with failing:
        assert posts.put("1", Post())


def test_handle_follows_the_index_changes_of_other_clients(address, client, name, monkeypatch):
    monkeypatch.setattr(class_checks, "INTERVAL_S", 0)
    users = client.table(name, Renamed)
    users.put("1", ANN)
    with flotta.Client(address, timeout_ms=40_000) as other:
        other.table(name).create_index("email", EMAIL, strict=True)
        with pytest.raises(InvalidArgumentError, match=RENAMED):
            users.put("1", ANN)
        other.table(name).drop_index("email")
    assert users.put("1", ANN)


def test_by_alias_keeps_the_stored_name(client):
    users = client.table("users", Renamed, by_alias=True)
    users.update("1", lambda user: user)
    assert users.create_index("email", ["email"], unique=True, exist_ok=True).get("ann").value == ANN
    with pytest.raises(DuplicateError):
        client.transact(lambda t: t.table("users", Renamed, by_alias=True).put("2", ANN))


USES = {
    "put": lambda users: users.put("2", Unrelated("bob")),
    "query": lambda users: users.index("email").count("bob"),
    "transact": lambda users: users.transact(lambda t: t.index("email").count("bob")),
}


@pytest.mark.parametrize("use", USES)
def test_class_without_the_field_is_refused(client, use):
    with pytest.raises(InvalidArgumentError, match="covers 'email', which Unrelated does not store"):
        USES[use](client.table("users", Unrelated))


def test_index_that_skips_rows_admits_another_class_but_no_rename(client, name):
    client.table(name).create_index("email", EMAIL, strict=False)
    for use in USES.values():
        use(client.table(name, Unrelated))
    with pytest.raises(InvalidArgumentError, match=RENAMED):
        client.table(name, Renamed).put("2", ANN)


def test_new_default_stops_only_the_queries_that_a_row_affects(address, client, name, monkeypatch):
    rows = client.table(name, dict)
    rows.create_index("status", [IndexField("status", str)])
    rows.put_many({"1": {"status": "draft"}, "2": {"status": "sent"}})
    posts = client.table(name, Post)
    index = posts.create_index("status", ["status"], exist_ok=True)
    assert (index.count("draft"), index.count()) == (1, 2)

    monkeypatch.setattr(default_checks, "FIRST_PAGE_ROWS", 1)
    rows.put_many({"3": {"status": None}, "4": {}})
    assert index.count("sent") == 1
    for value in ("draft", None, AnyOf(["draft", "sent"])):
        with pytest.raises(InvalidArgumentError, match=r"under None, but Post reads them as 'draft'.*b'4'"):
            index.count(value)
    with pytest.raises(InvalidArgumentError, match="b'4'"):
        posts.transact(lambda t: t.index("status").count("draft"))
    with (
        mock.patch.object(default_checks, "SEARCH_SHARE", 0),
        mock.patch.object(default_checks, "takes_default", return_value=False),
        flotta.Client(address, timeout_ms=40_000) as other,
        pytest.raises(InvalidArgumentError, match="too many rows to rule that out"),
    ):
        other.table(name, Post).index("status").count("draft")

    with pytest.raises(flotta.AlreadyExistsError, match=r"default=None.*asks for.*default='new'"):
        posts.create_index("status", [IndexField("status", default="new")], exist_ok=True)
    posts.create_index("status", [IndexField("status", default=IndexField.NO_DEFAULT)], exist_ok=True)
    assert index.count(None) == 2


def test_rows_without_a_required_field_are_reported(client, name):
    @dataclass
    class Ticket:
        title: str
        team: str

    client.table(name, dict).put_many({"another class": {"cents": 1}, "old": {"title": "One"}})
    with pytest.warns(FlottaWarning, match=r"lack 'team', such as b'old'.*index-incomplete-rows") as caught:
        index = client.table(name, Ticket).create_index("team", ["team"])
    assert [f"index team of {name} " in str(warning.message) for warning in caught] == [True]
    assert index.count("red") == 0


def test_alias_stops_an_index_only_if_a_row_is_stored_under_it(client, name):
    class Account(BaseModel, alias_generator=to_camel):
        user_name: str

    accounts = client.table(name, Account)
    client.table(name).put("old", '{"userName": "ann"}')
    with pytest.raises(InvalidArgumentError, match="'user_name' than row b'old'"):
        accounts.create_index("name", ["user_name"])
    accounts.update("old", lambda account: account)
    assert accounts.create_index("name", ["user_name"]).get("ann").key == b"old"
