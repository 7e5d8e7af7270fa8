"""`flotta status` waits for the processes of a silent host at the same time."""

import asyncio

from flotta.command_line import overview
from flotta_cluster.health.processes import NO_ANSWER, CoordinatorAnswer, GatewayAnswer, Health, Peer
from flotta_proto.flotta.gateways_pb2 import Gateway, GatewayList


async def test_other_gateways_are_asked_while_a_coordinator_is_silent(monkeypatch):
    both_waiting, asked = asyncio.Barrier(2), []

    async def ask_coordinator(address, *_):
        if address == "silent:9001":
            await both_waiting.wait()
            return CoordinatorAnswer(Peer(address, NO_ANSWER))
        gateways = GatewayList(gateways=[Gateway(address="a:7000"), Gateway(address="silent:7000")])
        return CoordinatorAnswer(Peer(address, "follower"), gateways=gateways)

    async def ask_gateway(address, **_):
        asked.append(address)
        if address == "silent:7000":
            await both_waiting.wait()
        return GatewayAnswer(Peer(address, NO_ANSWER), Health(NO_ANSWER))

    monkeypatch.setattr(overview, "ask_coordinator", ask_coordinator)
    monkeypatch.setattr(overview, "ask_gateway", ask_gateway)
    async with asyncio.timeout(30):
        status = await overview.gather(["a:7000"], ["silent:9001", "a:9001", "b:9001"], 2_000)
    assert asked == [peer.address for peer in status.gateways] == ["a:7000", "silent:7000"]
