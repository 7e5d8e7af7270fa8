"""The circuit breaker of commits across shards, which keeps them from locking keys for a shard that is down.

A shard is a *suspect* if its last step got no answer (`part_calls.py`), or the map has reported it down since.

Invariant: no attempt begins while one of its shards is a suspect. Only a decide in doubt waits for such a shard while
keys are locked.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from flotta_cluster.errors import (
    Unavailable,
)
from flotta_cluster.retry import Failure
from flotta_proto.flotta.cross_shard_pb2 import Decision, Finish
from flotta_proto.flotta.storage_pb2 import (
    FINISH,
)
from flotta_runtime.rpc.turn_service import park_call

from flotta_gateway.cross_shard.part_calls import (
    not_written,
)
from flotta_gateway.cross_shard.part_sender import PartSender
from flotta_gateway.cross_shard.parts import (
    ShardPart,
)
from flotta_gateway.dispatch.dispatcher import Dispatcher
from flotta_gateway.dispatch.node_call import RequestFailed

_PROBE: Final = Finish(decision=Decision())


class CircuitBreaker:
    """Holds back commits across shards while one of their shards seems to be down."""

    def __init__(self, dispatcher: Dispatcher, sender: PartSender) -> None:
        self._dispatcher = dispatcher
        self._sender = sender

    def has_suspect(self, parts: Sequence[ShardPart]) -> bool:
        return any(self._dispatcher.is_suspect(part.group) for part in parts)

    async def wait_until_up(self, parts: Sequence[ShardPart]) -> bool:
        """Wait until no shard is a suspect, or raise at the deadline. Returns False if a shard has left the map, so the
        request must be divided again. The probe is an abort of no attempt: it needs a quorum, and changes nothing."""
        while self._sender.has_time():
            suspects = [part for part in parts if self._dispatcher.is_suspect(part.group)]
            if not suspects:
                return True
            park_call()
            answers = await self._sender.ask(FINISH, [(part, _PROBE) for part in suspects])
            for part, answer in zip(suspects, answers, strict=True):
                if self._sender.is_gone(part):
                    return False
                if isinstance(answer, Failure):
                    raise RequestFailed(not_written(replace(answer, shard_id=part.route.shard_id)))
        raise Unavailable("the deadline passed before the next attempt could begin")
