"""Which extraction an index has, and what each does with the rows of queues."""

from unittest import mock

import flotta
import pytest
from flotta import IndexField, InvalidArgumentError, PreconditionFailedError
from flotta_cluster.features import FLOOR

from tests.harness.cluster.earlier_states import with_first_extraction
from tests.harness.cluster.whole_cluster import running_in_thread

NUMBER = [IndexField("n", int)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("extractions"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(1, 1))
        yield whole


@pytest.fixture(scope="module")
def client(cluster):
    with flotta.Client(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=20_000) as made:
        yield made


def test_index_from_before_the_upgrade_keeps_the_first_extraction(cluster, client):
    rows = client.table(client.create_table("upgraded").name)
    with (
        with_first_extraction(),
        mock.patch.object(cluster.leader.member, "level", lambda: FLOOR),
    ):  # no `skips_invalid`
        first = rows.create_index("first", NUMBER, strict=False)
    second = rows.create_index("second", NUMBER)
    rows.create_index("first", NUMBER, exist_ok=True)
    with pytest.raises(PreconditionFailedError, match="too old to become strict"):
        rows.create_index("first", NUMBER, strict=True, exist_ok=True)
    rows.put("a", '{"n": 12.0}')
    assert second.count(12) == 1
    assert first.count(12) == 0
    with flotta.Client(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=20_000) as other:
        assert other.table("upgraded").index("first").count(13) == 0
        with pytest.raises(InvalidArgumentError, match="row b'a' does not fit"):
            other.table("upgraded").index("first").count(12)


@pytest.mark.parametrize("shards", [1, 3])
def test_neither_extraction_shows_the_rows_of_queues(client, shards):
    name = client.create_table(f"shop{shards}", shards=shards, tags=True).name
    rows = client.table(name, dict)
    with with_first_extraction():
        rows.create_index("first", NUMBER, strict=False)
    rows.create_index("second", NUMBER, strict=True)
    queue = client.queue("jobs", dict, table=name)
    queue.put_many([{"n": 1}] * 300)
    rows.put("{a}1", {"n": 1})
    for index in map(rows.index, ("first", "second")):
        assert [entry.key for entry in index.scan(1, page_size=2)] == [b"{a}1"]
        assert (index.count(), list(index.invalid()), index.info().invalid_rows) == (1, [], 0)
        with rows.snapshot() as view:
            assert view.index(index.name).count() == 1
    with queue.consume() as consumer:
        assert consumer.ack(consumer.take(10)) == []


def test_unique_index_refuses_jobs(client):
    name = client.create_table("members", tags=True).name
    client.table(name).create_index("n", NUMBER, unique=True)
    with pytest.raises(InvalidArgumentError, match="the unique index 'n' cannot hold queues"):
        client.queue("jobs", dict, table=name).put({"n": 1})


@pytest.mark.parametrize(
    ("value", "field"), [('{"a": 1, "b": [1, "x"], "c": 1}', "b"), ('{"a": 1, "c": "x"}', "c"), ("text", "a")]
)
def test_strict_index_names_the_row_and_the_field(client, value, field):
    rows = client.table(client.create_table("strict", shards=2, exist_ok=True).name)
    fields = [IndexField("a", int), IndexField("b", int, is_list=True), IndexField("c", int)]
    rows.create_index("abc", fields, strict=True, exist_ok=True)
    with pytest.raises(InvalidArgumentError, match=f"row b'bad' does not fit index 'abc' at the field '{field}'"):
        rows.put_many({**dict.fromkeys("defgh", "{}"), "bad": value})
    assert rows.count() == 0
