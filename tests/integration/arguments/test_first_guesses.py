"""What people type before they read the reference works, or its error names the right call."""

import re
from uuid import UUID

import flotta
import pytest
from flotta import IndexField, InvalidArgumentError

from tests.harness.cluster.whole_cluster import running_in_thread

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("guesses"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(1, 1))
        with flotta.Client(f"127.0.0.1:{whole.gateway.port}", timeout_ms=30_000) as client:
            yield client


@pytest.fixture(scope="module")
def users(client):
    users = client.table(client.create_table("users", shards=3), dict)
    users.create_index("age", [IndexField("age", int)])
    users.put_many({"ann": {"age": 30}, "bob": {"age": 40}})
    return users


def test_none_is_the_default_ttl(client):
    client.put("ttl:1", "", ttl_ms=None)
    client.put_many({"ttl:2": ""}, ttl_ms=None)
    client.increment("ttl:3", ttl_ms=None)
    client.batch([flotta.Put("ttl:4", "", ttl_ms=None)])
    client.conditional().put("ttl:5", "", ttl_ms=None).commit()
    client.transact(lambda t: t.put("ttl:6", "", ttl_ms=None))
    client.transact(lambda t: t.increment("ttl:7", ttl_ms=None))
    assert [entry.expire_time_ms for entry in client.scan("ttl:")] == [0] * 7
    for touch in (client.touch, client.conditional().touch):
        with pytest.raises(InvalidArgumentError, match="ttl_ms is None"):
            touch("ttl:1", ttl_ms=None)


def test_none_is_the_default_limit_and_token(client, users):
    assert len(list(users.scan(offset=None, page_size=None))) == 2
    assert len(list(users.scan(limit=None, token=None))) == users.count(limit=None) == 2
    assert users.transact(lambda t: (len(t.scan(limit=None)), t.index("age").count(limit=None))) == (2, 2)
    with users.snapshot() as view:
        assert len(list(view.scan(limit=None))) == view.count(limit=None) == 2
    queue = client.queue("mail")
    queue.put_many(["job"] * 11)
    assert len(queue.peek(None)) == 10
    with queue.consume() as consumer:
        consumer.bury(consumer.take(11))
    assert len(queue.dead(None)) == 11


@pytest.mark.parametrize(("key", "parts"), [(7, "7"), (UUID(int=7), repr(UUID(int=7))), (("ann", 7), "'ann', 7")])
def test_error_shows_how_to_build_the_key(users, key, parts):
    for call in (
        users.get,
        users.scan,
        lambda key: users.put(key, {}),
        lambda key: users.get_many([key]),
        lambda key: users.put_many({key: {}}),
        lambda key: users.update(key, dict),
    ):
        with pytest.raises(InvalidArgumentError, match=re.escape(f"write flotta.key({parts})")):
            call(key)


@pytest.mark.parametrize("key", [True, 1.5, (), ("ann", None), 10**30, (10**5000,), ("\ud800",)])
def test_error_suggests_no_call_that_would_fail(users, key):
    with pytest.raises(InvalidArgumentError, match=r"str or bytes$"):
        users.get(key)


@pytest.mark.parametrize("key", ["ann", "missing"])
def test_update_function_must_return_the_value(client, users, key):
    before = users.get(key)
    with pytest.raises(InvalidArgumentError, match="must return the value, even if it changes it in place"):
        users.update(key, lambda user: user.update(age=1), default={})
    with pytest.raises(InvalidArgumentError, match="function returned None"):
        client.table(users).update(key, lambda data: None, default=b"")
    assert users.get(key) == before


def test_handles_stand_for_names(client, users):
    age = users.index(users.indexes()[0])
    assert (client.name, users.name, age.name) == ("default", "users", "age")
    assert users.transact(lambda t: t.index(age).get(30)).key == b"ann"
    with client.snapshot(client, users) as view:
        assert view.table(users).index(age).get(40).value == {"age": 40}
    spare = client.table("spare")
    client.create_table(spare, tags=True)
    spare.drop_index(spare.create_index("new", ["$created"]))
    assert spare.indexes() == []
    client.queue("jobs", table=spare).put("job")
    assert [queue.name for queue in client.list_queues(table=spare)] == ["jobs"]
    assert client.set_table_options(spare, read_only=True).read_only
    client.drop_table(spare)
    client.drop_table(spare, missing_ok=True)
    with pytest.raises(flotta.NoTableError):
        client.drop_table(spare)


def test_foreign_handles_are_refused(client, users):
    foreign = flotta.Client("unused.invalid").table("users")
    with pytest.raises(InvalidArgumentError, match="another client; pass its `name`"):
        client.drop_table(foreign)
    with pytest.raises(InvalidArgumentError, match="another client; pass its `name`"):
        users.drop_index(foreign.index("age"))
    with pytest.raises(InvalidArgumentError, match=re.escape("table('default')")):
        users.drop_index(client.index("age"))
    assert len(users.indexes()) == 1


def test_subclass_can_have_its_own_name():
    class Named(flotta.Client):
        def __init__(self):
            self.name = "primary"
            super().__init__("unused.invalid")

    assert Named().name == "primary"


def test_reprs_name_their_subjects(client, users):
    assert users.transact(lambda t: repr(t.index("age"))) == "<TransactionIndex 'age' in table 'users'>"
    assert repr(client.queue("mail").scan(state="dead")) == "<JobScan of the dead jobs of queue 'mail'>"


def test_snapshot_reads_many_keys(client):
    numbers = client.table(client.create_table("numbers", shards=3), int)
    numbers.put_many({str(number): number for number in range(1_200)})
    client.table(numbers).put("5x", "not a number")
    wanted = [*range(1_199, 0, -1), 7]
    with numbers.snapshot() as view:
        numbers.put_many({"7": 0, "new": 0})
        numbers.delete("8")
        *entries, new = view.get_many([*map(str, wanted), "new"])
        assert [entry.value for entry in entries] == wanted
        assert new is None
        assert view.get_many([]) == []
    with pytest.raises(flotta.PreconditionFailedError):
        view.get_many(["7"])
    with pytest.raises(InvalidArgumentError):
        numbers.snapshot().get_many(["7"])
