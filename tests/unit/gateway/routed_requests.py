"""A native router with a known map, and random fields for its requests."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any, cast

from flotta_cluster.shard_map import ShardMap
from flotta_gateway.dispatch.fast_path_requests import FastPathRequests
from flotta_gateway.dispatch.permissions import Permissions
from flotta_gateway.faces.flotta.kv_handlers import KvHandlers, TableKvHandlers
from flotta_gateway.faces.kvdb import KvdbHandlers
from flotta_native import FastPathRouter
from flotta_proto.flotta import storage_pb2 as sp
from flotta_proto.kvdb import gateway_pb2 as gw
from google.protobuf.message import Message

from tests.unit.gateway.gateway_support import NODES, SHARDS

METHODS = [method.path for one in (KvdbHandlers, KvHandlers, TableKvHandlers) for method in one.methods]
SECOND_US = 1_000_000


class Routed:
    """A router that knows the map of `Cluster`, and whose links are numbered as the nodes are."""

    def __init__(self, shard_map: ShardMap, **options: Any) -> None:
        self.router = FastPathRouter(value_bytes_max=1_000, **options)
        self.router.serve(METHODS)
        FastPathRequests(self.router, Permissions()).map_changed(shard_map)
        for link, address in enumerate(NODES, 1):
            self.router.add_link(link, address)

    def offer(self, call: int, method: int, message: Message, **options: Any) -> bool:
        return self.router.offer(call, method, message.SerializeToString(), **{"now_us": 0, **options})

    def sent(self) -> list[tuple[int, sp.Operation]]:
        """(link, request) of what is sent now."""
        frames = self.router.take_frames()
        return [
            (link, operation) for link, data in frames for operation in sp.OperationFrame.FromString(data).operations
        ]

    def reply(self, link: int, replies: Sequence[sp.Reply]) -> bytes:
        return self.router.replied(link, sp.ReplyFrame(replies=replies).SerializeToString(), 0)


def some_context(rng: random.Random) -> gw.RequestContext:
    """With texts that are too long, now and then."""
    trace = f"{rng.choice(('00', '00', '01', 'ff'))}-{rng.choice((1, 1, 0)):032x}-{7:016x}-0{rng.choice('001')}"
    return gw.RequestContext(
        request_id=f"id-{rng.random()}" * rng.choice((1, 1, 1, 20)),
        tenant_id=rng.choice(("", "dev", "ö", "x" * 257)) if rng.random() < 0.3 else "",
        principal=rng.choice(("", "k6")),
        traceparent=trace if rng.random() < 0.2 else "",
        tracestate=rng.choice(("", "a=b", "a=" + "x" * 600)) if rng.random() < 0.2 else "",
    )


def some_read_options(rng: random.Random) -> gw.ReadOptions:
    options = gw.ReadOptions(
        consistency=cast("Any", rng.choice((0, 1, 2, 2, 3))),
        read_mode=cast("Any", rng.choice((0, 0, 1, 1, 2, 3))),
        max_staleness_ms=rng.choice((0, 0, 50)),
    )
    if rng.random() < 0.4:
        options.session_revision, options.session_shard_count = rng.randrange(1 << 40), rng.choice((0, SHARDS, 8))
    return options
