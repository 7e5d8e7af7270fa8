"""Gateways' links at a storage node: authentication, sending replies, and budget accounting."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from flotta_native import FastPathLanes
from flotta_proto.flotta import storage_pb2 as pb
from flotta_runtime.links import Links, hello_of
from flotta_runtime.rpc.turns import Turns
from flotta_runtime.security.method_access import BAD_TOKEN_TEXT, Access, token_metadata
from flotta_storage.requests.budget import Budget
from flotta_storage.requests.connection import STOPPING, UNCOUNTED_BYTES, Answer, Connections
from flotta_storage.serving.fast_path_reads import FastPathReads
from flotta_storage.serving.request_links import PURPOSE, refusal, serve_links

from tests.harness.network.fake_hub import FakeHub
from tests.harness.waiting import until
from tests.unit.storage import handler_setup
from tests.unit.storage.handler_setup import Silent

HELLO = hello_of(token_metadata("secret"))


class Handler:
    """Answers on demand."""

    def __init__(self) -> None:
        self.frames: list[tuple[list[int], Answer]] = []
        self.value = b""
        self.at_once = True

    def handle(self, requests: Any, answer: Answer, link: int = 0, barriers: Any = ()) -> None:
        calls = [request.call for request in requests]
        self.frames.append((calls, answer))
        if self.at_once:
            self.answer(-1)

    def answer(self, frame: int) -> None:
        calls, answer = self.frames[frame]
        answer([pb.Reply(call=call, value=self.value) for call in calls], 0)


class Setup:
    def __init__(self) -> None:
        self.hub = FakeHub()
        self.turns = Turns()
        hub: Any = self.hub
        self.links = Links(hub, self.turns)
        self.handler = Handler()
        self.budget = Budget(100, 1 << 30)
        self.connections = Connections(self.budget, Silent())
        self.reports: list[str] = []
        handler: Any = self.handler
        gets = FastPathReads(handler_setup.Setup().shards)
        serve_links(
            *(
                self.links,
                handler,
                handler,
                self.connections,
                Access("secret"),
                self.reports.append,
                FastPathLanes(),
                gets,
            )
        )
        self.task = asyncio.create_task(self.links.run())

    def send(self, link: int, *calls: int) -> None:
        frame = pb.OperationFrame(operations=[pb.Operation(call=call) for call in calls])
        self.hub.frame(link, frame.SerializeToString())

    async def open(self, *links: int) -> None:
        for link in links:
            self.hub.hello(link, PURPOSE, HELLO)
        await until(lambda: set(links) <= set(self.hub.accepted))

    def calls(self, link: int) -> list[list[int]]:
        return [[reply.call for reply in pb.ReplyFrame.FromString(frame).replies] for frame in self.hub.sent(link)]


@pytest.fixture
async def setup() -> AsyncIterator[Setup]:
    setup = Setup()
    yield setup
    setup.task.cancel()
    await asyncio.gather(setup.task, return_exceptions=True)
    setup.hub.release()


def test_invalid_links_are_refused() -> None:
    check = Access("secret")
    assert refusal(HELLO, check, leaving=False) is None
    assert refusal(HELLO, check, leaving=True) == STOPPING
    assert refusal(b"", check, leaving=True) == BAD_TOKEN_TEXT, (
        "an unauthenticated client does not learn of the shutdown"
    )
    for wrong in (b"", hello_of(token_metadata("Secret")), hello_of((("x-other", "secret"),))):
        assert refusal(wrong, check, leaving=False) == BAD_TOKEN_TEXT
    assert refusal(b"\xff\xff", check, leaving=False) == "the greeting cannot be read"


async def test_a_wrong_token_is_refused_and_reported(setup: Setup) -> None:
    setup.hub.hello(1, PURPOSE, hello_of(token_metadata("guess")))
    await until(lambda: bool(setup.hub.refused))
    assert setup.hub.refused == {1: BAD_TOKEN_TEXT}
    assert setup.reports == [f"a link from ipv4:127.0.0.1 was refused: {BAD_TOKEN_TEXT}"]
    assert len(setup.connections) == 0


async def test_one_call_sends_the_answers_of_a_turn_to_all_links(setup: Setup) -> None:
    await setup.open(1, 2)
    setup.send(1, 11, 12)
    setup.send(2, 21)
    setup.send(1, 13)
    await until(lambda: bool(setup.hub.sends))
    assert len(setup.hub.sends) == 1
    assert (setup.calls(1), setup.calls(2)) == ([[11, 12, 13]], [[21]])
    assert setup.budget.bytes == 0


async def test_late_answers_are_sent_at_the_end_of_their_turn(setup: Setup) -> None:
    setup.handler.at_once = False
    await setup.open(1)
    setup.send(1, 1)
    setup.send(1, 2)
    await until(lambda: len(setup.handler.frames) == 2)
    with setup.turns:
        setup.handler.answer(1)
        setup.handler.answer(0)
    assert setup.calls(1) == [[2, 1]]


async def test_unsent_answers_count_until_they_are_written(setup: Setup) -> None:
    setup.handler.value = b"v" * 100_000
    await setup.open(1)
    setup.hub.unsent[1] = UNCOUNTED_BYTES + 1
    setup.send(1, *range(8))
    await until(lambda: bool(setup.hub.sends))
    assert setup.budget.bytes > UNCOUNTED_BYTES
    setup.hub.unsent[1] = UNCOUNTED_BYTES
    await until(lambda: setup.budget.bytes == 0)


async def test_blocked_answers_are_sent_once_there_is_capacity(setup: Setup) -> None:
    await setup.open(1)
    setup.hub.full.add(1)
    setup.send(1, 1, 2)
    await until(lambda: bool(setup.hub.sends))
    assert setup.calls(1) == [] and setup.budget.bytes > 0
    setup.hub.full.clear()
    await until(lambda: setup.calls(1) == [[1, 2]])
    await until(lambda: setup.budget.bytes == 0)


async def test_dead_link_releases_its_budget(setup: Setup) -> None:
    setup.handler.at_once = False
    await setup.open(1)
    setup.send(1, 1)
    setup.send(1, 2)
    setup.hub.full.add(1)
    await until(lambda: len(setup.handler.frames) == 2)
    setup.handler.answer(0)
    assert setup.budget.bytes > 0
    setup.hub.down(1, "cut")
    await until(lambda: len(setup.connections) == 0)
    assert setup.budget.bytes == 0
    setup.handler.answer(1)
    assert setup.budget.bytes == 0


async def test_stopping_node_answers_pending_requests_and_refuses_new_links(setup: Setup) -> None:
    setup.handler.at_once = False
    await setup.open(1)
    setup.send(1, 1)
    await until(lambda: bool(setup.handler.frames))
    leaving = asyncio.create_task(setup.connections.leave(60_000))
    await until(lambda: bool(setup.hub.sent(1)))
    assert pb.ReplyFrame.FromString(setup.hub.sent(1)[0]).leaving
    setup.hub.hello(2, PURPOSE, HELLO)
    await until(lambda: setup.hub.refused == {2: STOPPING})
    assert setup.reports == [], "that is nothing to worry about"
    setup.handler.answer(0)
    await until(lambda: setup.calls(1) == [[], [1]])
    assert not leaving.done()
    setup.hub.down(1, "every request is answered")
    await leaving


async def test_malformed_frame_closes_the_link(setup: Setup) -> None:
    await setup.open(1)
    setup.hub.frame(1, b"\xff\xff\xff")
    await until(lambda: 1 in setup.hub.closed)
    assert setup.handler.frames == []
