"""A real gateway answers batched requests exactly like single calls."""

import asyncio
import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from flotta import AsyncClient, Client, Delete, Entry, FlottaError, Get, Put
from flotta.transport import pipeline

from tests.harness.cluster.whole_cluster import running

KEYS = 2
ROUNDS = 9
AT_ONCE = 20


def operation(chance, prefix):
    """One of everything that a client does with a few keys; a function of the client."""
    key, value = f"{prefix}/{chance.randrange(KEYS)}", chance.randbytes(chance.choice([0, 10, 3_000, 200_000]))
    absent, old = chance.random() < 0.3, chance.choice([None, 1, None])
    table = chance.choice(["none", "default", "default"])
    return chance.choice(
        [
            lambda client: client.put(key, value, if_absent=absent),
            lambda client: client.put(key, value, if_version=old),
            lambda client: client.get(key),
            lambda client: client.get(key, head_only=True),
            lambda client: client.table(table).get(key),
            lambda client: client.delete(key),
            lambda client: client.batch(
                [Put(key, value), Get(key), Delete(key, if_version=1), Get(f"{key}/none")], return_errors=True
            ),
            lambda client: client.count(key),
            lambda client: client.put("", value),
            lambda client: client.put(key, bytes(17 << 20)) if absent and old else client.get(key),
        ]
    )


def said(result, prefix):
    """What is the same in two runs: versions are not."""
    if isinstance(result, list):
        return [said(item, prefix) for item in result]
    if isinstance(result, Entry):
        return result.value
    if isinstance(result, FlottaError):
        return type(result).__name__, str(result).replace(f"{prefix}/", "")
    return bool(result) if isinstance(result, int) else result


def rounds(seed, prefix):
    """Operations that are given at the same time, all of different keys, so that each has one right answer."""
    chance = random.Random(seed)
    for number in range(ROUNDS):
        yield [operation(chance, f"{prefix}/{number % 3}/{position}") for position in range(AT_ONCE)]


async def by_tasks(address, prefix):
    results = []
    async with AsyncClient(address, timeout_ms=60_000) as client:
        for calls in rounds(1, prefix):
            results += await asyncio.gather(*(call(client) for call in calls), return_exceptions=True)
    return [said(result_, prefix) for result_ in results]


async def by_threads(address, prefix):
    def outcome(call, client):
        try:
            return call(client)
        except FlottaError as error:
            return error

    def run():
        results = []
        with Client(address, timeout_ms=60_000) as client, ThreadPoolExecutor(AT_ONCE) as pool:
            for calls in rounds(2, prefix):
                results += pool.map(outcome, calls, [client] * len(calls))
        return [said(result, prefix) for result in results]

    return await asyncio.to_thread(run)


@pytest.mark.parametrize("calls", [by_tasks, by_threads])
async def test_batched_and_single_requests_get_the_same_answers(tmp_path, monkeypatch, calls):
    frames, write = [], pipeline.CallPipeline.write
    monkeypatch.setattr(pipeline.CallPipeline, "write", lambda *arguments: write(*arguments) and not frames.append(1))
    monkeypatch.setattr(pipeline, "GREETING_S", 60)
    monkeypatch.setattr(pipeline, "STREAM_BYTES", 20_000)  # the stream is replaced many times
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(shards=2, replication_factor=1)
        address = f"127.0.0.1:{cluster.gateway.port}"
        answers = []
        for setting in ("0", "1"):
            monkeypatch.setenv("FLOTTA_PIPELINE", setting)
            answers.append(await calls(address, setting))
            assert bool(frames) == (setting == "1")
    single, together = answers
    assert together == single
    assert len({str(result)[:20] for result in single}) > 5
