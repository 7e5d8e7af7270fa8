"""`Kv/Batch` and `Kv/GetAll`: many requests that a client sends as one.

Batches that the native router answers by itself (`fast_path_requests.py`) do not come here. Each item becomes a call of
its own, and only the answers are put together here. The dispatcher sends the items for one node together, and the node
proposes those writes for one shard together that arrive together.

Items of a `Batch` with the same key run sequentially. Each waits for the answer to the one before it, and is refused
unless that answer is final (`_FINAL`). So a client that resends the unfinished items in order gets the intended
result.

Invariants: a batch is refused as a whole only before any of its items has begun; the response has one result for each
item, in order; it is never larger than a message may be, because values that do not fit are refused, item by
item; a write always gets its own result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from flotta_cluster import retry
from flotta_cluster.errors import InvalidArgument, KvCode, PayloadTooLarge, RateLimited, Unavailable
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.replies import RESPONSE_CLASS, failure_response
from flotta_cluster.requests.request_checks import check_batch
from flotta_cluster.requests.request_limits import MESSAGE_BYTES_MAX
from flotta_cluster.retry import Failure, Fate
from flotta_cluster.wire import nested_head
from flotta_proto.flotta.kv_pb2 import BatchItem
from flotta_proto.flotta.kv_tables_pb2 import GetRequest
from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT
from flotta_proto.kvdb.gateway_pb2 import DeleteResponse, PutResponse, Status

from flotta_gateway.dispatch.call import Respond
from flotta_gateway.dispatch.kv_call import KvCall
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.flotta.named_tables import checked

# The fields of BatchItem and BatchResult have the same numbers as the kinds.
_KINDS: Final = {"get": GET, "put": PUT, "delete": DELETE}
_RESULT_BYTES: Final = 1024  # reserved for each result: enough for everything but a value
# Codes after which a client need not send the item again.
_FINAL: Final = frozenset(
    {
        *(Status.OK, Status.NOT_FOUND, Status.INVALID_ARGUMENT, Status.PAYLOAD_TOO_LARGE),
        *(Status.ALREADY_EXISTS, Status.VERSION_MISMATCH, Status.PRECONDITION_FAILED),
    }
)


class _ItemCall(KvCall):
    """One get, put or delete of a batch."""

    fails_fast = False
    results: _Results

    def held_bytes(self) -> int:
        return self.size + self.results.bytes_per_open_item()


class _Results:
    """The response to a batch. `done` takes it, serialised, after the last result."""

    def __init__(self, count: int, done: Respond) -> None:
        self._done = done
        self._parts = [b""] * (2 * count)  # for each result: its head, and the response
        self._left = count
        self._held_bytes = 0
        self._room = max(0, MESSAGE_BYTES_MAX - count * _RESULT_BYTES)  # for values

    def bytes_per_open_item(self) -> int:
        """The memory of the results so far, divided among the items for which they wait."""
        return self._held_bytes // self._left

    def put(self, position: int, kind: int, response: bytes) -> None:
        more = len(response) - _RESULT_BYTES
        if more > 0:
            if kind == GET and more > self._room:
                response = _RESPONSE_FULL
            else:
                self._room -= more
        self._parts[2 * position] = nested_head(1, kind, len(response))
        self._parts[2 * position + 1] = response
        self._held_bytes += _RESULT_BYTES + len(response)  # the item's call stays too
        self._left -= 1
        if not self._left:
            self._done(b"".join(self._parts))


def get_all_calls(
    items: Sequence[GetRequest], size: int, deadline_ms: float, gateway: FaceContext, done: Respond
) -> list[KvCall]:
    """The calls of a `GetAll`. The arguments and errors are those of `Batch`."""
    check_batch("items", len(items), size, gateway.settings.batch_items_max, gateway.settings.batch_bytes_max)
    results = _Results(len(items), done)
    calls: list[KvCall] = []
    for position, item in enumerate(items):
        call = _ItemCall(GET, item.get, deadline_ms, partial(results.put, position, GET))
        call.table = checked(item.table)
        call.results = results
        calls.append(call)
    return calls


class Batch:
    """One batch, with its calls and the results so far.

    `first` are the calls to submit, and `calls` are all, to be abandoned if the client goes. `done` takes the
    serialised response after the last answer. A batch without items has no calls, and its response is empty."""

    def __init__(
        self,
        items: Sequence[BatchItem],
        size: int,
        deadline_ms: float,
        gateway: FaceContext,
        done: Respond,
        table: str = DEFAULT_TABLE,
    ) -> None:
        """Check the batch, and make a call for each item.

        `size` is that of the request in bytes. Raises InvalidArgument or PayloadTooLarge for a batch that is refused.
        """
        check_batch("items", len(items), size, gateway.settings.batch_items_max, gateway.settings.batch_bytes_max)
        self._dispatcher = gateway.dispatcher
        self._table = table
        self._results = _Results(len(items), done)
        self.calls: list[KvCall] = []
        for position, item in enumerate(items):
            name = item.WhichOneof("operation")
            if name is None:
                raise InvalidArgument(f"items[{position}] names no request; set get, put or delete")
            kind = _KINDS[name]
            call = _ItemCall(kind, getattr(item, name), deadline_ms, partial(self._put, position, kind))
            call.results = self._results
            self.calls.append(call)
        self._next: dict[int, int] = {}  # position of an item → position of the item that waits for it
        # Items that have waited: submit them, or refuse them with this failure.
        self._ready: list[tuple[KvCall, Failure | None]] = []
        self.first: Sequence[KvCall] = self.calls
        if len({call.key for call in self.calls}) < len(self.calls):
            self.first = self._queue()

    def _queue(self) -> list[KvCall]:
        """Let each item wait for the one before it with the same key. Returns the calls that wait for none."""
        newest: dict[bytes, int] = {}
        first: list[KvCall] = []
        for position, call in enumerate(self.calls):
            before = newest.get(call.key)
            if before is None:
                first.append(call)
            else:
                self._next[before] = position
            newest[call.key] = position
        return first

    def _put(self, position: int, kind: int, response: bytes) -> None:
        if position in self._next:
            answer = RESPONSE_CLASS[kind].FromString(response)
            untimely = isinstance(answer, PutResponse | DeleteResponse) and answer.untimely
            self._continue(position, answer.status, again=untimely or answer.status.code not in _FINAL)
        self._results.put(position, kind, response)

    def _continue(self, position: int, status: Status, *, again: bool) -> None:
        """The item at `position` has its answer. Begin the item that waits for it, or refuse that one if the client
        should send the first `again`."""
        call = self.calls[self._next.pop(position)]
        failure = _not_begun(position, status) if again else None
        if not self._ready:  # the dispatcher must finish its turn first
            asyncio.get_running_loop().call_soon(self._launch)
        self._ready.append((call, failure))

    def _launch(self) -> None:
        ready, self._ready = self._ready, []
        begun = [call for call, failure in ready if failure is None and call.done is not None]
        if begun:
            self._dispatcher.submit(begun, self._table)
        for call, failure in ready:
            if failure is not None:
                self._dispatcher.refuse(call, failure)


def _not_begun(position: int, status: Status) -> Failure:
    if status.code in (Status.NO_TABLE, Status.PERMISSION_DENIED):
        return Failure(Fate.NOT_SENT, KvCode(status.code), status.message)
    message = f"not started, because items[{position}] has the same key, and has failed or may have failed"
    if len(status.message) < _RESULT_BYTES // 4:
        message = f"{message}: {status.message}"
    # INVALID_ARGUMENT: the earlier item was refused for the time in its request id alone. The client sends it again at
    # once, under another id.
    if status.code in (Status.RATE_LIMITED, Status.INVALID_ARGUMENT):
        return retry.failure_of_error(RateLimited(message, retry_after_ms=status.retry_after_ms))
    return retry.failure_of_error(Unavailable(message, shard_id=status.shard_id))


_RESPONSE_FULL: Final = failure_response(
    GET,
    retry.failure_of_error(
        PayloadTooLarge("the values of this batch do not fit into one response; read this key in another batch")
    ),
)
