"""A user's tests with `flotta_schema`, in this order. tests/e2e/frameworks/test_pytest_fixtures.py runs them."""

import time

import pytest
from flotta import DuplicateError, IndexField

CREATED = []


def migrate(client):
    CREATED.append(client.create_table("users"))
    client.create_table("queues", tags=True)
    client.table("users").create_index("name", [IndexField("name", str)], unique=True)
    client.table("users", dict).put("root", {"name": "root"}, request_id="sign-up")
    client.create_table("posts")
    posts = client.table("posts", dict)
    posts.create_index("created", ["$created"])
    posts.create_index("updated", ["$updated"])
    for slug in ("welcome", "about", "news", "about"):
        posts.put(slug, {})
        time.sleep(0.001)  # rows with equal times are in key order
    client.put_many({f"many:{number}": str(number) for number in range(1_000)})
    client.put_many({"brief:1": "", "brief:2": ""}, ttl_ms=3_600_000)


def use_everything(client):
    assert [table.name for table in client.tables()] == ["default", "posts", "queues", "users"]
    posts = client.table("posts")
    assert [entry.key for entry in posts.index("created").scan()] == [b"welcome", b"about", b"news"]
    assert [entry.key for entry in posts.index("updated").scan()] == [b"welcome", b"news", b"about"]
    assert {row.key: row.value for row in client.scan("many:")} == {b"many:%d" % n: b"%d" % n for n in range(1_000)}
    assert [row.expire_time_ms - row.update_time_ms for row in client.scan("brief:")] == [3_600_000] * 2
    assert client.delete("many:7")
    users = client.table("users", dict)
    assert [entry.key for entry in users.index("name").scan()] == [b"root"]
    users.put("ann", {"name": "ann"}, request_id="sign-up")
    with pytest.raises(DuplicateError):
        users.put("other", {"name": "ann"})
    assert users.delete("root")
    mail = client.queue("mail")
    mail.put("first")
    with mail.consume() as jobs:
        job = next(iter(jobs))
        assert job.value == b"first"
        job.ack()
    mail.put("left over")
    mail.pause()


def test_first_test_creates_the_schema(flotta_client):
    use_everything(flotta_client)
    for name in ("extra", "more"):
        flotta_client.create_table(name)


def test_schema_is_kept(flotta_client):
    use_everything(flotta_client)
    assert len(CREATED) == 1
    flotta_client.table("users").drop_index("name")


def test_dropped_index_is_created_again(flotta_client):
    use_everything(flotta_client)
    flotta_client.set_table_options("users", read_only=True)


def test_changed_table_is_created_again(flotta_client):
    use_everything(flotta_client)


@pytest.mark.parametrize("flotta_schema", [None])
def test_without_a_schema(flotta_client):
    assert [table.name for table in flotta_client.tables()] == ["default"]


@pytest.fixture(scope="session")
def flotta_schema():
    return migrate
