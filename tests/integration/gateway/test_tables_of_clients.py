"""The Python client uses tables of a real cluster, through gateways and without them."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import flotta
import pytest
from flotta import Client, Consistency, Delete, Get, Put, TableInfo
from flotta_cluster.error_info import ErrorReason
from flotta_gateway.app import start as start_gateway
from flotta_gateway.settings import GatewaySettings

from tests.harness.cluster.whole_cluster import ANY, WholeCluster, running_in_thread
from tests.harness.loop_thread import LoopThread
from tests.harness.refusals import has_reason, refused_for
from tests.harness.refusals import refusal_transcript as refusal_transcript
from tests.harness.waiting import wait_until

KEYS = [b"k%02d" % number for number in range(40)]


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LoopThread, WholeCluster]]:
    with running_in_thread(tmp_path_factory.mktemp("cluster"), nodes=2, backup_dir=None) as (loop, cluster):
        loop.run(cluster.create(2, 2))
        yield loop, cluster


@pytest.fixture
def loop(served: tuple[LoopThread, WholeCluster]) -> LoopThread:
    return served[0]


@pytest.fixture
def cluster(served: tuple[LoopThread, WholeCluster]) -> WholeCluster:
    return served[1]


@pytest.fixture
def client(cluster: WholeCluster) -> Iterator[Client]:
    assert cluster.gateway is not None
    with Client(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=20_000) as new_client:
        yield new_client


def test_tables_keep_their_rows_separate(client: Client) -> None:
    client.create_table("orders", shards=3)
    client.create_table("events")
    orders, events = client.table("orders"), client.table("events")
    for table in (orders, events, client):
        assert all(isinstance(version, int) for version in table.batch([Put(key, key) for key in KEYS]))
    events.batch([Delete(key) for key in KEYS[10:]])
    orders.put("k00", "of orders")
    assert [entry.key for entry in orders.scan(page_size=7)] == KEYS
    assert [entry.key for entry in events.scan()] == KEYS[:10]
    assert (orders.count("k1"), events.count("k1"), client.count("k1")) == (10, 0, 10)
    entry = orders.get("k00")
    assert entry is not None and entry.value == b"of orders"
    entry = client.get("k00")
    assert entry is not None and entry.value == b"k00"


def test_table_session_reads_its_own_writes(client: Client) -> None:
    table = client.table("sessions")
    client.create_table("sessions", shards=2)
    session = table.session()
    for number in range(6):
        session.put("k", f"{number}")
        entry = session.get("k")
        assert entry is not None
        assert (entry.value, entry.guarantee.name) == (b"%d" % number, "SESSION")


def test_a_dropped_table_and_its_successor(client: Client) -> None:
    name = "short-lived"
    table = client.table(name)
    with pytest.raises(flotta.NoTableError, match=f"there is no table '{name}'"):
        table.put("k", "v")
    first = client.create_table(name, shards=2)
    session = table.session()
    version = session.put("k", "v")
    client.drop_table(name)
    with pytest.raises(flotta.NoTableError):
        table.get("k")
    assert [type(result) for result in table.batch([Get("k"), Put("k", "v")], return_errors=True)] == [
        flotta.NoTableError
    ] * 2
    second = client.create_table(name, shards=2)
    assert first.table_id != second.table_id
    assert table.get("k") is None and session.get("k") is None
    assert table.put("k", "w") > version
    entry = table.get("k", consistency=Consistency.STRONG)
    assert entry is not None and entry.value == b"w"


def test_refusals_give_a_reason(client: Client) -> None:
    for name, says in (
        ("", "name of the table is empty"),
        ("a/b", "without '/'"),
        ("x" * 201, "at most 200 characters"),
    ):
        with pytest.raises(flotta.InvalidArgumentError, match=says):
            client.create_table(name)
    with pytest.raises(flotta.InvalidArgumentError, match="shards must be between 1 and 4096"):
        client.create_table("huge", shards=5_000)
    with pytest.raises(flotta.AlreadyExistsError):
        client.create_table("default")
    with refused_for(ErrorReason.DEFAULT_TABLE_REQUIRED, flotta.PreconditionFailedError):
        client.drop_table("default")
    with pytest.raises(flotta.NoTableError):
        client.drop_table("never")
    assert "huge" not in [table.name for table in client.tables()]


def test_another_gateway_sees_a_new_table_at_once(client: Client, cluster: WholeCluster, loop: LoopThread) -> None:
    settings = GatewaySettings(listen=ANY, http_listen=ANY, coordinators=(cluster.coordinator,), **cluster.shared)
    other = loop.run(start_gateway(settings))
    with contextlib.ExitStack() as stack:
        stack.callback(lambda: loop.run(other.stop()))
        elsewhere = stack.enter_context(Client(f"127.0.0.1:{other.port}", timeout_ms=20_000))
        assert elsewhere.ping()
        for number in range(2):
            table = client.create_table(f"new-{number}")
            assert elsewhere.table(table.name).put("k", "v") > 0
            assert table in elsewhere.tables()
            assert isinstance(table, TableInfo)
            elsewhere.drop_table(table.name)
            with pytest.raises(flotta.NoTableError):
                client.table(table.name).put("k", "v")


def test_no_write_begins_after_a_table_is_read_only(client: Client) -> None:
    name = "frozen"
    table = client.table(name)
    client.create_table(name, shards=3)
    done = threading.Event()
    written: list[tuple[float, bytes]] = []  # when each began that was carried out

    def write() -> None:
        while not done.is_set():
            key, began = b"%d" % len(written), time.monotonic()
            with contextlib.suppress(flotta.PreconditionFailedError):
                table.put(key, "v")
                written.append((began, key))

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        wait_until(lambda: len(written) >= 8 or writing.done(), timeout_s=120)
        ruled = client.set_table_options(name, read_only=True)
        frozen = time.monotonic()
        with pytest.raises(
            flotta.PreconditionFailedError, match=f"table {name} is read-only", check=has_reason(ErrorReason.READ_ONLY)
        ):
            table.delete("1")
        done.set()
        writing.result()
    assert ruled.read_only and ruled in client.tables()
    assert max(began for began, _ in written) < frozen
    assert client.table(name).count() == len(written)
    client.set_table_options(name, read_only=False, value_bytes_max=3)
    assert table.put("k", "abc") > 0
    with pytest.raises(flotta.PayloadTooLargeError, match=f"the limit of table {name} is 3"):
        table.put("k", "abcd")


def test_default_can_be_read_only_too(client: Client) -> None:
    client.set_table_options("default", read_only=True)
    try:
        with refused_for(ErrorReason.READ_ONLY, flotta.PreconditionFailedError):
            client.put("k", "v")
    finally:
        client.set_table_options("default", read_only=False)
    assert client.put("k", "v") > 0
