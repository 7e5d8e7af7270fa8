"""Threads that share a stream without a thread of its own: whatever happens to one, the others get their replies.

Each test ends by itself or by the time limit: a lost wake-up is a call that waits for its deadline.
"""

import contextlib
import ctypes
import random
import signal
import threading
import time

import flotta
import pytest
from fake_gateway import FakeGateway
from fake_pipeline import FakePipeline
from flotta import Client
from flotta._sync import pipeline_manager
from flotta._sync.pipeline import open_pipeline
from flotta.pipeline.failures import PipelineRpcError
from flotta.pipeline.nonblocking_socket import NonblockingSocket
from flotta.pipeline.requests import OpenRequest
from loop_thread import LoopThread

TIMEOUT_MS = 60_000


@pytest.fixture
def gateway():
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway(pipeline=FakePipeline()).start())
        yield gateway
        loop.run(gateway.kill())


@pytest.fixture
def client(gateway, monkeypatch):
    monkeypatch.setattr(pipeline_manager, "CALLS_MIN", 0)
    with Client(gateway.address, timeout_ms=TIMEOUT_MS) as client:
        client.put("first", "1")
        yield client


def joined(threads):
    for thread in threads:
        thread.join(50)
        assert not thread.is_alive(), "a reply was not read, or a request not written"


def test_some_have_no_time_and_the_others_have_it(client, gateway):
    """Whoever reads or sends may be the one whose time is over."""
    gateway.pipeline.requests_max = 10
    done = []

    def call(seed):
        chance = random.Random(seed)
        for _ in range(20):
            if chance.random() < 0.3:
                with contextlib.suppress(flotta.OutcomeUnknownError, flotta.UnavailableError):
                    client.get("first", timeout_ms=chance.choice([1, 3, 10]))
            else:
                done.append(client.put(f"k{seed}", bytes(chance.choice([1, 40_000]))))

    threads = [threading.Thread(target=call, args=(seed,)) for seed in range(30)]
    for thread in threads:
        thread.start()
    joined(threads)
    assert len(done) == len(set(done)) > 300


class Interrupted(Exception):
    pass


def get():
    return OpenRequest("/kvdb.gateway.KvGateway/Get", b"", time.monotonic() + TIMEOUT_MS / 1000)


class Pipelines:
    """A pipeline for all threads, and a new one when it has ended, as it must if an interruption left it in doubt."""

    def __init__(self, address):
        self._address = address
        self._lock = threading.Lock()
        self.made = []

    def ask(self):
        with self._lock:
            if not self.made or not self.made[-1].core.is_usable:
                self.made.append(open_pipeline(self._address, None, (), 10))
            pipeline = self.made[-1]
        request = get()
        with contextlib.suppress(PipelineRpcError):
            pipeline.ask(request)
        assert request.is_done
        assert request.failure is None or "Deadline" not in request.failure.details()


def test_a_thread_that_is_interrupted_gives_its_job_back(gateway):
    """As Ctrl-C does to the main thread: the exception may come at any point of a call."""
    pipelines, stop, done, interrupted = Pipelines(gateway.address), threading.Event(), [], []
    pipelines.ask()

    def call():
        while not stop.is_set():
            pipelines.ask()
            done.append(1)

    def call_and_be_interrupted():
        while not stop.is_set():
            try:
                while True:
                    with contextlib.suppress(PipelineRpcError):
                        pipelines.made[-1].ask(get())
            except Interrupted:
                interrupted.append(1)

    threads = [threading.Thread(target=call) for _ in range(5)]
    victim = threading.Thread(target=call_and_be_interrupted)
    for thread in (victim, *threads):
        thread.start()
    for count in range(40):
        stop.wait(0.005)
        if count == 39:
            stop.set()
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(victim.ident), ctypes.py_object(Interrupted))
        end_s = time.monotonic() + 15
        while len(interrupted) <= count:
            assert time.monotonic() < end_s
            time.sleep(0.002)
    joined((victim, *threads))
    pipelines.made[-1].close()
    assert len(done) > 40


@pytest.mark.parametrize("step", ["shake_hands", "send", "receive"])
def test_the_timeout_error_of_an_alarm_is_no_broken_connection(gateway, monkeypatch, step):
    """TimeoutError is an OSError. The call must not be retried as if the socket had raised it."""
    original = getattr(NonblockingSocket, step)

    def alarm(_number, _frame):
        raise TimeoutError("the alarm")

    def interrupted(*arguments):
        monkeypatch.setattr(NonblockingSocket, step, original)
        signal.raise_signal(signal.SIGUSR1)

    monkeypatch.setattr(pipeline_manager, "CALLS_MIN", 0)
    before = signal.signal(signal.SIGUSR1, alarm)
    try:
        with Client(gateway.address, timeout_ms=TIMEOUT_MS) as client:
            if step != "shake_hands":
                client.get("k")
            monkeypatch.setattr(NonblockingSocket, step, interrupted)
            with pytest.raises(TimeoutError, match="the alarm"):
                client.transact(lambda t: t.get("k"))
            assert client.get("k") is None
    finally:
        signal.signal(signal.SIGUSR1, before)
