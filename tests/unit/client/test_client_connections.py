"""A client in a second event loop, and in a forked child."""

import asyncio
import os
import subprocess
import sys
import textwrap

import flotta
import pytest
from fake_cluster import FakeCluster
from fake_gateway import FakeGateway
from fake_node import TOKEN
from flotta import AsyncClient, Client
from flotta_proto.flotta.txn_pb2 import OpenResponse
from flotta_proto.kvdb.gateway_pb2 import Status
from loop_thread import LoopThread

pytestmark = pytest.mark.slow(3)


@pytest.fixture
def gateway():
    """In a thread of its own, as a process elsewhere would be."""
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway().start())
        yield gateway
        loop.run(gateway.kill())


@pytest.fixture
def cluster():
    with LoopThread() as loop:
        cluster = loop.run(FakeCluster().start(nodes=1, shards=1))
        yield cluster
        loop.run(cluster.stop())


def test_one_client_serves_two_event_loops(gateway):
    """A client made with its module; `asyncio.run` twice, as pytest-asyncio and scripts do."""
    client = AsyncClient(gateway.address, timeout_ms=2_000)

    async def use(value):
        await client.put("k", value)
        return (await client.get("k")).value

    assert [asyncio.run(use("1")), asyncio.run(use("2"))] == [b"1", b"2"]

    async def enter(value):
        async with client:
            return await use(value)

    assert [asyncio.run(enter("3")), asyncio.run(enter("4"))] == [b"3", b"4"]
    assert len(client._calls.connections._by_owner) <= 1, "connections of loops that are over are kept"


def test_one_smart_client_serves_two_event_loops(cluster):
    client = AsyncClient.smart(cluster.coordinator.address, internal_token=TOKEN, timeout_ms=5_000)

    async def use(value):
        await client.put("k", value)
        return (await client.get("k")).value

    assert [asyncio.run(use("1")), asyncio.run(use("2"))] == [b"1", b"2"]


def test_ping_tells_whether_a_gateway_is_there():
    with pytest.raises(flotta.UnavailableError), Client("127.0.0.1:1", timeout_ms=300) as client:
        client.ping()


# gRPC's support ends some children of a process that is in a call; docs/sdk.md says so.
NO_FORK_SUPPORT = {"GRPC_ENABLE_FORK_SUPPORT": "0"}
FORKING = """
    import os, sys, threading, time
    from flotta import Client
    client = Client(sys.argv[1], timeout_ms=5_000)
    client.put("k", "v")
    stop = False
    begun = threading.Barrier(int(sys.argv[2]) + 1)

    def load():
        begun.wait(30)
        while not stop:
            client.put("k", "v")

    threads = [threading.Thread(target=load) for _ in range(int(sys.argv[2]))]
    for thread in threads:
        thread.start()
    begun.wait(30)
    for _ in range(5):
        child = os.fork()
        if not child:
            begun = time.monotonic()
            try:
                answer = client.get("k").value
            except Exception as error:
                answer = error
            print(os.getpid(), answer, round(time.monotonic() - begun, 2), flush=True)
            told = "cannot use gRPC" in str(answer) and threads
            os._exit(0 if answer == b"v" or told else 1)
        _, status = os.waitpid(child, 0)
        if status:
            stop = True
            sys.exit(f"the child ended with {status}")
    stop = True
    for thread in threads:
        thread.join()
    assert client.get("k").value == b"v"
"""


def test_a_forked_child_gets_an_answer(gateway):
    run(FORKING, gateway.address, "0")


def test_a_forked_child_that_leaves_a_snapshot_leaves_it_open(tmp_path, monkeypatch):
    log, client = tmp_path / "told", Client("localhost")

    def exchange(stub, method, request, attempts):
        with log.open("a") as file:
            file.write(f"{method}\n")
        return OpenResponse(status={"code": Status.OK})

    monkeypatch.setattr(client._calls.cluster, "exchange", exchange)
    with client.snapshot() as view:
        child = os.fork()
        if not child:
            try:
                client._calls.connections.here().exchange = exchange
                view.__exit__(None, None, None)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert log.read_text() == "Open\n"
    assert log.read_text() == "Open\nClose\n"


def test_a_child_that_was_forked_during_calls_is_told_that_it_can_make_none(gateway):
    run(FORKING, gateway.address, "4", **NO_FORK_SUPPORT)


AFTER_A_CALL = """
    import os, signal, sys
    from flotta import Client, UnavailableError
    client = Client(sys.argv[1], timeout_ms=5_000)
    ready = os.fork()  # before the first call
    if not ready:
        signal.alarm(30)
        os._exit(0 if client.put("k", "v") else 1)
    assert os.waitpid(ready, 0)[1] == 0
    client.put("k", "v")
    child = os.fork()
    if not child:
        signal.alarm(30)
        try:
            client.get("k")
        except UnavailableError as error:
            os._exit(0 if "after a call, with GRPC_ENABLE_FORK_SUPPORT=0" in str(error) else 1)
        os._exit(2)
    _, status = os.waitpid(child, 0)
    assert client.get("k").value == b"v"
    sys.exit(os.waitstatus_to_exitcode(status))
"""


def test_without_grpcs_support_for_forks_a_child_works_if_there_was_no_call_before_it(gateway):
    run(AFTER_A_CALL, gateway.address, **NO_FORK_SUPPORT)


SMART = """
    import os, signal, sys
    from flotta import Client, UnavailableError
    with Client.smart(sys.argv[1], internal_token=sys.argv[2], timeout_ms=5_000) as client:
        client.put("k", "v")
        child = os.fork()
        if not child:
            signal.alarm(30)
            try:
                client.get("k")
            except UnavailableError as error:
                client.close()
                os._exit(0 if "as those of watches and smart clients always are" in str(error) else 1)
            os._exit(2)
        _, status = os.waitpid(child, 0)
        assert client.get("k").value == b"v"
    sys.exit(os.waitstatus_to_exitcode(status))
"""


def test_a_child_of_a_process_with_a_smart_client_is_told_so(cluster):
    run(SMART, cluster.coordinator.address, TOKEN, **NO_FORK_SUPPORT)


ASYNCIO = """
    import asyncio, os, signal, sys
    from flotta import AsyncClient, Client, UnavailableError
    client = AsyncClient(sys.argv[1], timeout_ms=5_000)

    async def use():
        await client.put("k", "v")

    asyncio.run(use())
    child = os.fork()
    if not child:
        signal.alarm(30)
        try:
            asyncio.run(use())
        except UnavailableError as error:
            asyncio.run(client.close())
            told = "cannot use gRPC with asyncio: use Client here" in str(error)
            os._exit(0 if told and Client(sys.argv[1], timeout_ms=20_000).get("k").value == b"v" else 1)
        os._exit(2)
    _, status = os.waitpid(child, 0)
    asyncio.run(use())
    sys.exit(os.waitstatus_to_exitcode(status))
"""


def test_a_child_of_a_process_that_used_asyncio_is_told_to_use_the_blocking_client(gateway):
    run(ASYNCIO, gateway.address)


def run(program, *arguments, **environment):
    """It must end with 0."""
    done = subprocess.run(
        [sys.executable, "-c", textwrap.dedent(program), *arguments],
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr[-3000:]}"
