"""Concurrent transactions without reads share commits, and each gets its own result."""

import asyncio
import itertools
import multiprocessing
import time
from dataclasses import dataclass

import pytest
from flotta import AsyncClient, DuplicateError, InvalidArgumentError, OutcomeUnknownError
from flotta._async.channels import AsyncChannels
from flotta._async.commits import shared_commits
from flotta._async.scheduling import batching
from flotta.transport.status import lost
from flotta_proto.flotta.txn_pb2 import CrossShardRequest, CrossShardResponse

from tests.harness.cluster.dev_process import dev

NAMES = (f"name-{number}" for number in itertools.count())
WAIT_MS = 60_000
KEYS = ("a", "b", "c")


@dataclass
class User:
    email: str


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("dev") / "data", "--shards", "1") as run:
        run.announced()
        yield run.endpoints()["gateway"]


@pytest.fixture
async def client(address, monkeypatch):
    monkeypatch.setattr(shared_commits, "DEADLINES_APART_S", 10)  # a busy machine must not separate callers
    monkeypatch.setattr(shared_commits, "DEADLINES_APART_SHARE", 1)
    async with AsyncClient(address, timeout_ms=WAIT_MS) as client:
        await put(client, "first")  # the client learns the layout
        yield client
        batcher = client._calls.cluster.batcher
        assert not (batcher.unsent or batcher.senders or batcher.open_commits)


async def put(table, key, value="1", **options):
    async def write(t):
        t.put(key, value)
        return key

    return await table.transact(write, **options)


async def new_table(client, **options):
    name = next(NAMES)
    await client.create_table(name, shards=1, **options)
    await put(client.table(name), "first", '{"email": ""}')
    return name


async def commit_count(table):
    return len({entry.version for entry in await table.get_many(KEYS)})


def fail_shared_requests(monkeypatch, *faults):
    send = AsyncChannels.call
    left = list(faults)

    async def call(channels, address, rpc, *rest):
        is_shared = rpc.path.endswith("CrossShard/Commit") and CrossShardRequest.FromString(rpc.message).shared_shards
        fault = left.pop(0) if left and is_shared else None
        if fault in ("RATE_LIMITED", "PERMISSION_DENIED"):
            rpc.reply = CrossShardResponse(status={"code": fault}).SerializeToString()
            return rpc
        answered = await send(channels, address, rpc, *rest)
        if fault == "lost reply":
            raise lost("the connection broke")
        return answered

    monkeypatch.setattr(AsyncChannels, "call", call)


@pytest.mark.parametrize("is_local", [False, True])
async def test_orders_share_a_commit_and_their_jobs_keep_their_order(client, is_local):
    name = await new_table(client, tags=True)
    queue = client.queue(name, table=name) if is_local else client.queue(name)

    async def place(key):
        async def write(t):
            t.put(key, "paid")
            t.enqueue(queue, key)
            return key

        return await client.table(name).transact(write)

    await place("0")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("flotta._core.queues.queue_state.RECENT_CHECK_S", WAIT_MS)
        assert await asyncio.gather(*map(place, KEYS)) == list(KEYS)
    assert await commit_count(client.table(name)) == 1
    assert [job.body for job in await queue.peek(10)] == [b"0", b"a", b"b", b"c"]


async def test_equal_keys_are_separate_changes(client):
    async with client.watch("same") as watch:
        await asyncio.gather(put(client, "same", "1"), put(client, "same", "2"))
        await client.put("same", "3")
        changes = [await anext(watch) for _ in range(2)]
    assert sorted(value for change in changes for _, value in change.rows) == [b"1", b"2"]


async def test_request_ids_traces_and_token_functions_do_not_share(client, address, monkeypatch):
    await asyncio.gather(*(put(client, key, request_id=key) for key in KEYS))
    assert await commit_count(client) == 3
    async with AsyncClient(address, token=lambda: "", timeout_ms=WAIT_MS) as other:
        await put(other, "first")
        await asyncio.gather(*(put(other, key) for key in KEYS))
    assert await commit_count(client) == 3
    monkeypatch.setattr(batching, "is_sampled", lambda: True)
    await asyncio.gather(*(put(client, key) for key in KEYS))
    assert await commit_count(client) == 3


async def test_two_transactions_cannot_swap_unique_values(client):
    users = client.table(await new_table(client), User)
    await asyncio.gather(put(users, "a", User("x")), put(users, "b", User("y")))  # the router learns the fence
    await users.create_index("email", ["email"], unique=True)
    swap = [put(users, "a", User("y")), put(users, "b", User("x")), put(users, "c", User("z"))]
    assert list(map(type, await asyncio.gather(*swap, return_exceptions=True))) == [DuplicateError, DuplicateError, str]


@pytest.mark.parametrize("faults", [(), ("lost reply",)])
async def test_a_refused_row_fails_only_its_transaction(client, monkeypatch, faults):
    name = await new_table(client)
    await client.table(name, User).create_index("email", ["email"], strict=True)
    table = client.table(name)
    fail_shared_requests(monkeypatch, *faults)
    puts = [put(table, "a", '{"email": 1}'), put(table, "b", '{"email": "b"}')]
    invalid, valid = await asyncio.gather(*puts, return_exceptions=True)
    assert isinstance(invalid, InvalidArgumentError) and valid == "b"
    assert [entry is not None for entry in await table.get_many(["a", "b"])] == [False, True]


@pytest.mark.parametrize(("earlier", "commits"), [((), 3), (("lost reply",), 1)])
async def test_a_refusal_separates_transactions_unless_in_doubt(client, monkeypatch, earlier, commits):
    fail_shared_requests(monkeypatch, *earlier, "RATE_LIMITED")
    await asyncio.gather(*(put(client, key) for key in KEYS))
    assert await commit_count(client) == commits


async def test_no_transaction_loses_time_to_an_earlier_one(client, monkeypatch):
    send = AsyncChannels.call
    deadlines = []
    started = []

    async def call(channels, address, rpc, *rest):
        deadlines.append(rpc.deadline_s)
        return await send(channels, address, rpc, *rest)

    async def timed_put(key):
        started.append(time.monotonic())
        await put(client, key)

    monkeypatch.setattr(AsyncChannels, "call", call)
    await asyncio.gather(*map(timed_put, KEYS))
    assert len(deadlines) < len(KEYS)
    assert max(deadlines) >= started[-1] + WAIT_MS / 1000


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
async def test_a_forked_child_neither_joins_nor_sends_the_commit_of_its_parent(client):
    table = client.table(await new_table(client))

    async def in_child():
        await put(table, "first")
        await asyncio.gather(*(put(table, f"child-{key}") for key in KEYS))
        assert await table.get_many(KEYS) == [None] * 3

    async def fork():
        async with asyncio.timeout(WAIT_MS / 1000):
            while not client._calls.cluster.batcher.unsent:  # noqa: ASYNC110 - it lasts for one turn
                await asyncio.sleep(0)
        child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(in_child()), daemon=True)
        child.start()
        child.join(WAIT_MS / 1000)  # blocks the loop, so the parent's commit stays unsent
        return child.exitcode

    assert await asyncio.gather(*(put(table, key) for key in KEYS), fork()) == [*KEYS, 0]
    assert None not in await table.get_many([*KEYS, *(f"child-{key}" for key in KEYS)])


async def test_each_caller_gets_its_own_unknown_outcome(client, monkeypatch):
    fail_shared_requests(monkeypatch, "lost reply", "PERMISSION_DENIED")
    errors = await asyncio.gather(*(put(client, key) for key in KEYS), return_exceptions=True)
    assert list(map(type, set(errors))) == [OutcomeUnknownError] * 3
    assert await commit_count(client) == 1
