"""Forked children use their own connections, and close nothing that belongs to their parent."""

import subprocess
import sys
import textwrap

import pytest
from flotta_runtime.tls.process_tls import Tls

from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.client.fake_pipeline import FakePipeline
from tests.harness.client.fake_watches import FakeWatches
from tests.harness.loop_thread import LoopThread
from tests.harness.network.certificates import Authority

pytestmark = pytest.mark.slow

PREFACE = """
import asyncio, gc, os, signal, sys, threading, time, traceback
from flotta import AsyncClient, Client, UnavailableError

def in_child(work):
    child = os.fork()
    if not child:
        signal.alarm(60)
        try:
            work()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        gc.collect()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0

def until(condition):
    while not condition():
        time.sleep(0.002)

def refused(read, words):
    try:
        read()
    except UnavailableError as error:
        assert words in str(error), error
    else:
        raise AssertionError("no error")
"""
GREEN = {
    "threads": "",
    "gevent": "from gevent import monkey; monkey.patch_all()",
    # Its resolver imports whichever HTTP clients are installed, and `monkey_patch` prints errors about some of them.
    "eventlet": "import os, warnings; os.environ['EVENTLET_NO_GREENDNS'] = 'yes'; warnings.simplefilter('ignore');"
    " import eventlet; eventlet.monkey_patch()",
}


class Echoing(FakeGateway):
    """Its watches deliver its puts."""

    async def Put(self, request, context):
        response = await super().Put(request, context)
        await self.watches.change({request.key: request.value})
        return response


@pytest.fixture
def gateway():
    with LoopThread() as loop:
        gateway = loop.run(Echoing(pipeline=FakePipeline(), watches=FakeWatches()).start())
        yield gateway
        loop.run(gateway.kill())


def run(program, *arguments, first=""):
    """The program must exit with 0, and print nothing."""
    text = "\n".join((first, PREFACE, textwrap.dedent(program)))
    forks_beside_threads = "ignore:This process:DeprecationWarning"  # since Python 3.12
    command = [sys.executable, "-W", "error::ResourceWarning", "-W", forks_beside_threads, "-c", text, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
    assert (done.returncode, done.stderr[-3000:]) == (0, "")


def test_children_can_call_while_parent_calls_are_in_flight(gateway):
    program = """
        client = Client(sys.argv[1], timeout_ms=30_000, idempotent_writes=False)  # a cut call would raise
        stop, failures = False, []

        def load(key, size):
            try:
                while not stop:
                    client.put(key, bytes(size))
            except BaseException as error:
                failures.append(error)

        def child():
            for number in range(3):
                client.put("child", str(number))
            assert client.get("child").value == b"2" and copy["child"] is not None
            client.close()

        copy = client.live("child")
        threads = [threading.Thread(target=load, args=pair) for pair in (("a", 1), ("b", 1), ("c", 70_000))]
        [thread.start() for thread in threads]
        for _ in range(5):
            in_child(child)
        stop = True
        [thread.join() for thread in threads]
        assert not failures, failures
    """
    run(program, gateway.address)


@pytest.mark.parametrize("first", GREEN.values(), ids=GREEN)
def test_live_copy_restarts_in_child_and_continues_in_parent(gateway, first):
    program = """
        client = Client(sys.argv[1], timeout_ms=30_000)
        client.put("k", "before")
        copy, changes = client.live(), client.watch().__enter__()
        time.sleep(1.1)  # an older watch reconnects without a pause

        def child():
            client.put("k", "after the fork")
            seen = []
            readers = [threading.Thread(target=lambda: seen.append(copy["k"])) for _ in range(4)]
            [reader.start() for reader in readers]
            [reader.join() for reader in readers]
            assert seen == [b"after the fork"] * 4
            client.put("k", "later")
            until(lambda: copy["k"] == b"later")
            in_child(lambda: (client.put("k", "grandchild"), until(lambda: copy["k"] == b"grandchild")))
            refused(lambda: next(changes), "belongs to the process from which this one was forked")
            changes.close()
            copy.close()
            refused(lambda: copy["k"], "this copy was closed")

        in_child(child)
        in_child(lambda: (copy.close(), refused(lambda: copy["k"], "this copy was closed"), client.close()))
        client.put("k", "parent")
        until(lambda: copy["k"] == b"parent")
        values = [next(changes).rows[0][1] for _ in range(4)]
        assert values == [b"after the fork", b"later", b"grandchild", b"parent"]
    """
    run(program, gateway.address, first=first)
    assert len(gateway.watches.seen) == 4, "two in the parent, which never lost them, and one in each reading child"


@pytest.mark.parametrize("first", GREEN.values(), ids=GREEN)
def test_inherited_background_work_ends_without_a_traceback(first):
    program = """
        from flotta._sync.primitives import Background, call_back
        parent = os.getpid()
        Background(lambda: until(lambda: os.getpid() != parent))
        call_back(lambda: until(lambda: os.getpid() != parent), "a callback")
        in_child(lambda: time.sleep(0.1))
    """
    run(program, first=first)


def test_disconnected_child_serves_last_state_only_if_consistent(gateway):
    program = """
        def token():
            if os.getpid() != parent:
                raise OSError("no token in children")
            return ""

        import logging; logging.disable()
        parent = os.getpid()
        client = Client(sys.argv[1], timeout_ms=30_000, token=token)
        client.put("k", "v")
        copy = client.live()
        in_child(lambda: copy["k"] == b"v" or 1 / 0)
        copy._is_torn = True
        in_child(lambda: refused(lambda: copy["k"], "forked during a change"))
    """
    run(program, gateway.address)


def test_an_asyncio_client_and_its_live_copy_work_in_a_child(gateway):
    program = """
        client = AsyncClient(sys.argv[1], timeout_ms=30_000)

        async def follows(copy, value):
            await client.put("k", value)
            while copy["k"] != value:
                await asyncio.sleep(0.002)

        async def child(copy):
            await client.put("k", "first")
            assert copy["k"] == b"first"
            await follows(copy, b"child")
            await client.close()
            until(lambda: "closed" in repr(copy))

        async def main():
            await client.put("k", "before")
            copy = await client.live()
            in_child(lambda: asyncio.run(child(copy)))
            await follows(copy, b"parent")

        asyncio.run(main())
    """
    run(program, gateway.address)
    assert len(gateway.watches.seen) == 2


def test_children_connect_during_parent_handshake_without_the_key_file(tmp_path):
    program = """
        from flotta import TlsFiles
        files = TlsFiles(ca_file=sys.argv[2], cert_file=sys.argv[3], key_file=sys.argv[4])
        client = Client(sys.argv[1], timeout_ms=30_000, tls=files)
        os.remove(sys.argv[4])
        import logging; logging.disable()
        stop = False

        def reconnect():
            while not stop:
                with client:
                    client.get("k")

        thread = threading.Thread(target=reconnect)
        thread.start()
        for _ in range(8):
            in_child(lambda: client.__enter__().get("k"))
        stop = True
        thread.join()
    """
    authority = Authority(tmp_path)
    files = authority.files(authority.sign("client"))
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway(tls=Tls(authority.files(authority.sign("gateway"), mutual=True))).start())
        try:
            run(program, gateway.address, *map(str, (files.ca_file, files.cert_file, files.key_file)))
        finally:
            loop.run(gateway.kill())


def test_broken_connection_does_not_raise_sigpipe(gateway):
    program = """
        import socket
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        client = Client(sys.argv[1], timeout_ms=30_000)
        client.put("k", "v")
        (pool,) = client._calls.cluster._channels._pools.values()
        pool.connections[0]._wire.ticked_s += 60  # it writes before it notices
        pool.connections[0]._wire.socket.shutdown(socket.SHUT_WR)
        assert client.get("k").value == b"v"
    """
    run(program, gateway.address)


def test_calls_work_after_main_thread_exit_and_in_atexit(gateway):
    program = """
        import atexit
        atexit.register(lambda: Client(sys.argv[1], timeout_ms=30_000).put("at exit", "v"))

        async def calls():
            async with AsyncClient(sys.argv[1].replace("127.0.0.1", "localhost"), timeout_ms=30_000) as client:
                for _ in range(40):
                    await client.put("late", "v")

        threading.Thread(target=lambda: (threading.main_thread().join(), asyncio.run(calls()))).start()
    """
    run(program, gateway.address)
    assert (gateway.version, sorted(gateway.rows)) == (41, [b"at exit", b"late"])
