"""A client with a wrong clock writes each value exactly once."""

from __future__ import annotations

import asyncio
import copy
import os
from collections.abc import AsyncIterator

import flotta
import grpc
import pytest
from flotta import AsyncClient, Delete, Get, Put
from flotta._async.gateways import AsyncGateways
from flotta._core.messages import request_of, requests_of
from flotta._core.request_ids import REMEMBERED_MS, WriteIds
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import is_forgotten
from flotta_proto.kvdb import gateway_pb2 as gw

from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.manual_clock import ManualClock

NOON_MS = 1_700_000_000_000
HOUR_MS = 3_600_000


@pytest.fixture
async def client(gateway: FakeGateway) -> AsyncIterator[AsyncClient]:
    """To this cluster it is noon, long before this machine's time."""
    gateway.now_ms = NOON_MS
    async with AsyncClient(gateway.address, timeout_ms=2_000) as client:
        yield client


def ids(gateway: FakeGateway) -> list[str]:
    return [request.ctx.request_id for request in gateway.seen]


async def test_the_first_write_is_sent_twice_and_the_others_once(client: AsyncClient, gateway: FakeGateway) -> None:
    assert [await client.put("k", "v"), await client.put("k", "w"), await client.delete("k")] == [1, 2, 3]
    assert len(set(ids(gateway))) == 4
    assert all(abs(int(request_id.split(":")[1]) - NOON_MS) < 10_000 for request_id in ids(gateway)[1:])
    assert [request_id.split(":")[2][0] for request_id in ids(gateway)] == ["s", "s", "t", "t"]


async def test_batch_succeeds_with_a_wrong_clock(client: AsyncClient, gateway: FakeGateway) -> None:
    assert await client.batch([Put("a", "1"), Put("b", "2"), Delete("c")]) == [1, 2, None]
    assert gateway.batches == [3, 3]


async def test_write_in_doubt_keeps_its_id(client: AsyncClient, gateway: FakeGateway) -> None:
    gateway.script = [grpc.StatusCode.UNAVAILABLE]
    with pytest.raises(flotta.OutcomeUnknownError, match="may have been carried out"):
        await client.put("k", "v")
    assert len(set(ids(gateway))) == 1
    gateway.now_ms += HOUR_MS
    gateway.script = [grpc.StatusCode.UNAVAILABLE]
    (result,) = await client.batch([Put("k", "v")], return_errors=True)
    assert isinstance(result, flotta.OutcomeUnknownError)


async def test_caller_supplied_id_is_kept(client: AsyncClient, gateway: FakeGateway) -> None:
    with pytest.raises(flotta.InvalidArgumentError, match="too long ago"):
        await client.put("k", "v", request_id=f"flotta:{NOON_MS - HOUR_MS}:mine")
    assert len(gateway.seen) == 1


def answer(time_ms: int, *, untimely: bool = False) -> gw.PutResponse:
    return gw.PutResponse(time_ms=time_ms, untimely=untimely)


def parts(write_ids: WriteIds) -> tuple[int, str]:
    _, made_ms, rest = write_ids.new().split(":")
    assert len(rest) == 25
    return int(made_ms), rest[0]


def test_ids_follow_cluster_time_regardless_of_local_clock() -> None:
    clock = ManualClock(NOON_MS + HOUR_MS)
    write_ids = WriteIds(clock)
    assert parts(write_ids) == (NOON_MS + HOUR_MS, "s")
    write_ids.heard(answer(0))
    assert parts(write_ids) == (NOON_MS + HOUR_MS, "s"), "an older cluster reports no time"
    write_ids.heard(answer(NOON_MS))
    clock.jump_wall(-5 * HOUR_MS)
    clock.advance(7)
    assert parts(write_ids) == (NOON_MS + 7, "t")
    clock.sleep(HOUR_MS)
    assert parts(write_ids) == (NOON_MS + 7 + HOUR_MS, "t")


def test_shard_time_is_used_until_cluster_time_catches_up() -> None:
    clock = ManualClock(NOON_MS)
    write_ids = WriteIds(clock)
    write_ids.heard(answer(NOON_MS))
    write_ids.heard(answer(NOON_MS + HOUR_MS, untimely=True))
    assert parts(write_ids) == (NOON_MS + HOUR_MS, "s")
    write_ids.heard(answer(NOON_MS))
    assert parts(write_ids) == (NOON_MS + HOUR_MS, "s")
    write_ids.heard(answer(NOON_MS + HOUR_MS - 10_000))
    assert parts(write_ids) == (NOON_MS + HOUR_MS - 10_000, "t")


@pytest.mark.parametrize("twin", ["forked", "restored from a snapshot"])
def test_cloned_process_never_reuses_an_id(twin, monkeypatch) -> None:
    clock = ManualClock(NOON_MS)
    first, second = WriteIds(clock), WriteIds(clock)
    made = [first.new()]
    second._random = copy.deepcopy(first._random)
    made += [first.new() for _ in range(100)]
    if twin == "forked":
        monkeypatch.setattr(os, "getpid", lambda: -1)
    else:
        clock.advance(16)
    made += [second.new() for _ in range(100)]
    assert len({request_id[-24:] for request_id in made}) == 201


class Dozing(ManualClock):
    """Of a machine that sleeps for eight minutes between two looks at it."""

    def elapsed_ms(self) -> int:
        self.sleep(REMEMBERED_MS)
        return super().elapsed_ms()


@pytest.mark.parametrize(("request_id", "times"), [("order-7", 1), (f"flotta:{NOON_MS}:mine", 2)])
async def test_possibly_expired_id_is_not_retried(gateway: FakeGateway, request_id: str, times: int) -> None:
    """Under one that names no time the write would be carried out a second time."""
    gateways = AsyncGateways([gateway.address], None)
    gateway.script = [grpc.StatusCode.UNAVAILABLE]
    call = gateways.call("default", request_of(Put("k", "v", request_id=request_id), None), Attempts(60_000, Dozing()))
    (result,) = await asyncio.gather(call, return_exceptions=True)
    await gateways.close()
    assert len(gateway.seen) == times
    assert isinstance(result, flotta.OutcomeUnknownError if times == 1 else gw.PutResponse)


def test_a_batch_is_as_old_as_its_oldest_id() -> None:
    own, timed, read = Put("k", "v", request_id="order-7"), Put("k", "v", request_id=WriteIds().new()), Get("k")
    assert is_forgotten(requests_of((read, timed, own), None), REMEMBERED_MS)
    assert not is_forgotten(requests_of((read, timed, own), None), REMEMBERED_MS - 1)
    assert not is_forgotten(requests_of((read, timed), None), REMEMBERED_MS)
