"""A user's tests, which tests/e2e/frameworks/test_pytest_fixtures.py runs while FLOTTA_URL names a real cluster."""

import asyncio
import os
import pickle
import subprocess
import sys

import flotta
import pytest
from flotta import primatomic
from flotta.command_line import endpoints

client, async_client, explicit = flotta.Client(), flotta.AsyncClient(), flotta.Client(os.environ["FLOTTA_URL"])
primatomic_client = primatomic.Client()
table = client.table("default", str)
assert table.get("account").value == "real"  # it is connected before the first test


@pytest.fixture(scope="module")
def wider_fixture():
    client.delete("account")
    yield
    client.delete("account")  # after the last test, which does not use the server


@pytest.mark.parametrize("run", range(2))
def test_earlier_clients_use_the_test_server(wider_fixture, flotta_client, monkeypatch, run):
    monkeypatch.undo()
    table.put("table", "test")
    asyncio.run(async_client.put("async", "test"))
    assert [row.key for row in flotta_client.scan()] == [b"async", b"table"]
    primatomic_client.create_namespace("shop")
    assert primatomic_client.list_keys("shop") == []
    primatomic_client.put_key("shop", "key", b"test")
    assert primatomic.Client().list_keys("shop") == ["key"]
    with client.lock("report"), pytest.raises(flotta.LockTimeoutError), flotta_client.lock("report", timeout_ms=0):
        pass


@pytest.mark.parametrize("run", range(2))
def test_request_ids_last_for_one_test(flotta_client, run):
    for caller in (client, flotta_client):
        assert [caller.put("a", "1", request_id="x" * 256)] == caller.batch(
            [flotta.Put("a", "1", request_id="x" * 256)]
        )
        caller.transact(lambda t: t.increment("b"), request_id="order")
    assert [row.value for row in flotta_client.scan()] == [b"1", b"1"]
    with pytest.raises(flotta.InvalidArgumentError):
        client.put("a", "1", request_id="x" * 257)
    assert explicit.put("account", "real", request_id="opened") == int(os.environ["ACCOUNT_VERSION"])


def test_child_processes_use_the_test_server(flotta_client):
    program = "import pickle, sys; print(pickle.load(sys.stdin.buffer).put('account', 'test', request_id='child'))"
    version = int(subprocess.check_output([sys.executable, "-c", program], input=pickle.dumps(client)))
    assert flotta_client.put("account", "test", request_id="child") == version
    assert endpoints.find(endpoints.Flags()).admin != endpoints.ADMIN_DEFAULT


def test_closed_client_stays_closed(flotta_url):
    client.close()
    with pytest.raises(flotta.UnavailableError):
        client.ping()
    assert client.__enter__().delete("account")


def test_other_tests_are_left_alone():
    assert table.get("account").value == "real"
