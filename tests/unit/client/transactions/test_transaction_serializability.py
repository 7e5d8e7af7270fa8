"""Random functions run in `transact` at the same time, each with several tasks or threads.

Whatever the last run of a function read must be the shard's state at the moment of its commit, plus its earlier
writes. Then the order of the commits is a serial order. With tasks, a seed also fixes the schedule.
"""

import asyncio
import random
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass, field

from flotta import AlreadyExistsError, InvalidArgumentError
from flotta_proto.flotta.txn_pb2 import CommitRequest

from tests.harness.client.fake_shard import FakeShard, async_table, blocking_table

KEYS = [b"a", b"b", b"c", b"d", b"e", b"f"]
ERRORS = (ValueError, AlreadyExistsError)
CLIENTS = 3
TRANSACTIONS = 5


@dataclass(frozen=True)
class Get:
    key: bytes

    def start(self, t):
        return t.get(self.key)

    def shown(self, entry):
        return entry and entry.value

    def expected(self, rows):
        return rows.get(self.key)


@dataclass(frozen=True)
class Scan:
    low: bytes
    limit: int
    reverse: bool
    offset: int

    def start(self, t):
        return t.scan(start=self.low, limit=self.limit or None, reverse=self.reverse, offset=self.offset)

    def shown(self, entries):
        return [(entry.key, entry.value) for entry in entries]

    def expected(self, rows):
        living = [(key, value) for key, value in rows.items() if value is not None and key >= self.low]
        return sorted(living, reverse=self.reverse)[self.offset :][: self.limit or None]


@dataclass
class Run:
    """One run of a function. `reads` has each read with the writes before it and its result."""

    writes: dict = field(default_factory=dict)
    reads: list = field(default_factory=list)
    pending: list = field(default_factory=list)

    def write(self, t, rng):
        key, value = rng.choice(KEYS), rng.choice([None, rng.randbytes(4), rng.randbytes(4)])
        t.delete(key) if value is None else t.put(key, value)
        self.writes[key] = value


class History:
    """The runs of one call of `transact`, and the shard's rows before and after each of its successful commits."""

    def __init__(self, shard):
        self.shard = shard
        self.runs = []
        self.commits = []

    def new_run(self):
        self.runs.append(Run())
        return self.runs[-1]

    def answer(self, request):
        with self.shard.lock:
            before, response = self.shard.values(), self.shard.answer(request)
            if isinstance(request, CommitRequest) and response.succeeded:
                self.commits.append((before, self.shard.values()))
        return response

    def check(self, *, raised):
        run = self.runs[-1]
        writes = {} if raised else run.writes
        assert len(self.commits) <= 1
        if not self.commits:  # nothing may depend on the shard then
            assert not writes
            assert all(isinstance(read, Get) and read.key in written for read, written, _ in run.reads)
            return
        ((before, after),) = self.commits
        for read, written, result in run.reads:
            assert read.shown(result) == read.expected(before | written), read
        assert after == {key: value for key, value in (before | writes).items() if value is not None}


def random_read(rng):
    if rng.random() < 0.7:
        return Get(rng.choice(KEYS[:4]))
    return Scan(rng.choice(KEYS), rng.randrange(3), rng.random() < 0.5, rng.choice((0, 0, 1, 2)))


def is_expected(error):
    """Some functions return during one of their reads."""
    return "is still running" in str(error) if isinstance(error, InvalidArgumentError) else isinstance(error, ERRORS)


def filled_shard():
    return FakeShard(**{key.decode(): "first" for key in KEYS})


async def transaction_with_tasks(shard, rng):
    history = History(shard)

    async def delay():
        for _ in range(rng.randrange(6)):
            await asyncio.sleep(0)

    async def send(request):
        await delay()
        response = history.answer(request)
        await delay()
        return response

    async def task(t, run):
        with suppress(InvalidArgumentError):  # the function has returned
            for _ in range(rng.randrange(1, 4)):
                await delay()
                if rng.random() < 0.4:
                    run.write(t, rng)
                else:
                    read, written = random_read(rng), dict(run.writes)
                    run.reads.append((read, written, await read.start(t)))

    async def function(t):
        run = history.new_run()
        run.pending = [asyncio.create_task(task(t, run)) for _ in range(rng.randrange(1, 5))]
        await asyncio.gather(*run.pending[: rng.choice([1, None, None])])
        if rng.random() < 0.2:
            raise rng.choice(ERRORS)("no")

    (outcome,) = await asyncio.gather(async_table(send).transact(function), return_exceptions=True)
    assert outcome is None or is_expected(outcome), outcome
    await asyncio.gather(*(task for run in history.runs for task in run.pending))
    history.check(raised=outcome is not None)
    return len(history.runs)


def transaction_with_threads(shard, rng, pool):
    history, raised = History(shard), False
    delays = random.Random(rng.random())

    def send(request):
        time.sleep(delays.random() / 5_000)
        response = history.answer(request)
        time.sleep(delays.random() / 5_000)
        return response

    def read_in_thread(t, run, read):
        with suppress(InvalidArgumentError):  # the function has returned
            run.reads.append((read, dict(run.writes), read.start(t)))

    def function(t):
        run = history.new_run()
        for _ in range(rng.randrange(1, 3)):
            wait(run.pending)
            for _ in range(rng.randrange(3)):
                run.write(t, rng)
            run.pending += [pool.submit(read_in_thread, t, run, random_read(rng)) for _ in range(rng.randrange(1, 5))]
        wait(run.pending[: rng.choice([1, None, None])])
        if rng.random() < 0.2:
            raise rng.choice(ERRORS)("no")

    try:
        blocking_table(send).transact(function)
    except Exception as error:
        if not is_expected(error):
            raise
        raised = True
    for run in history.runs:
        for future in run.pending:
            future.result()
    history.check(raised=raised)
    return len(history.runs)


async def test_transactions_with_tasks_are_serializable():
    async def client(shard, rng):
        return sum([await transaction_with_tasks(shard, rng) - 1 for _ in range(TRANSACTIONS)])

    conflicts = 0
    for seed in range(40):
        print("seed", seed)
        shard, rng = filled_shard(), random.Random(seed)
        conflicts += sum(await asyncio.gather(*(client(shard, rng) for _ in range(CLIENTS))))
    assert conflicts


def test_transactions_with_threads_are_serializable():
    def client(shard, seed):
        rng = random.Random(seed)
        with ThreadPoolExecutor(4) as pool:
            return sum(transaction_with_threads(shard, rng, pool) - 1 for _ in range(8 * TRANSACTIONS))

    with ThreadPoolExecutor(CLIENTS) as clients:
        conflicts = sum(clients.map(client, [filled_shard()] * CLIENTS, range(CLIENTS)))
    assert conflicts
