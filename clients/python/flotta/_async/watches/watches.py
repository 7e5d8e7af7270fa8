"""Watches: the changes of a table's keys, as they happen.

Invariant: after a lost connection the watch resumes at the next gateway that answers, and each change is delivered
once, in order within its shard, and a shard's changes before a split come before those of its children. The existing
rows are sent again if the connection drops partway through them. A loop that waits looks for a gateway for as long as
the watch is open; only the first connection has a timeout. If the cluster no longer knows all changes, or shards have
merged, the loop raises CompactedError. An interrupt at any line, such as Ctrl-C or a cancellation, ends only that
call: the next one continues with the same change.
"""

from __future__ import annotations

import logging
import math
import os
import time
from collections.abc import Callable
from typing import Any, Generic, Self, cast

from flotta_cluster.hashing import has_tags, table_of
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_proto.flotta import watch_pb2
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async.calls import AsyncCalls
from flotta._async.channels import AsyncStream
from flotta._async.gateways import AsyncGateways
from flotta._async.primitives import Event
from flotta._core import arguments
from flotta._core.messages import get_request, raise_unless_read
from flotta._core.paging.queue_filter import change_without_queue_rows, has_queue_keys, spans_queues
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.rpc_failures import transient_watch_error
from flotta._core.values import decode_change
from flotta._core.watches.range_guard import guarded
from flotta._core.watches.watch_progress import WatchProgress
from flotta.changes import Change
from flotta.errors import DecodeError, FlottaError, InvalidArgumentError, RateLimitedError, UnavailableError
from flotta.models import Consistency, Duration, V
from flotta.transport.methods import service
from flotta.transport.status import RpcError

SILENT_S = 30.0  # a gateway sends a message at least every 10 seconds
PAUSE_S = 1.0  # between two searches for a gateway, and after a connection that lasted for less

_WATCH = service(watch_pb2, "Watches", "watches")["Watch"]
_LOG = logging.getLogger("flotta")


class AsyncWatch(Generic[V]):
    """A watch, returned by `AsyncTable.watch`. It starts when you enter it. Iterate over it to receive changes.

    Each loop needs its own watch, and exits when another thread closes the watch or the client. The blocking client
    uses one thread for all its watches and one per live copy; the asynchronous one uses none.
    """

    def __init__(
        self, calls: AsyncCalls, progress: WatchProgress, timeout_ms: Duration | None = None, *, is_typed: bool = False
    ) -> None:
        """Pass `is_typed` if the caller decodes the changes itself."""
        self._calls = calls
        self._progress = progress
        self._omits_queues = (is_typed or calls.values is not None) and spans_queues(progress.prefix)
        self._has_tags = False  # until a read shows that the table has
        self._timeout_ms = timeout_ms
        self._gateways: AsyncGateways | None = None
        self._address = ""
        self._messages: AsyncStream | None = None
        self._opened_s = 0.0
        self._silent_s_max = SILENT_S  # shorter before the first message
        self._has_heard = False  # whether the gateway has sent a message on this connection
        self._heard_s = time.monotonic()  # when the last message came
        self._next_search_s = 0.0  # no gateway is looked for before this time
        self._is_searching = False  # and the log says so
        self._closed = Event()
        self._is_awaited = False  # whether a caller is waiting for the next change
        self._process = os.getpid()
        self._on_drained: Callable[[], None] | None = None  # the caller has handled all changes that came

    async def __aenter__(self) -> Self:
        if self._gateways is not None:
            raise InvalidArgumentError("a watch can be entered only once: call `watch` again")
        attempts = self._calls.attempts(self._timeout_ms)
        self._gateways = self._calls.cluster
        self._process = os.getpid()
        try:
            await self._begin(attempts, attempts, math.inf)
            return self
        except BaseException:
            self._stop()
            raise

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change[V]:
        given = self._given()
        try:
            if (change := await self._next(math.inf)) is not None:
                return change
        except DecodeError:
            raise  # it has the change
        except BaseException:
            self._progress.given = given
            self._is_awaited = False
            raise
        raise StopAsyncIteration

    async def next(self, timeout_ms: Duration | None = None) -> Change[V] | None:
        """Return the next change, or None if none arrives within `timeout_ms`. Without `timeout_ms`, waits
        indefinitely. `token` may advance even if None is returned.

        While it connects to a gateway, the call can overrun `timeout_ms` by a second. Raises UnavailableError once the
        watch or its client is closed.
        """
        wait_s = math.inf if timeout_ms is None else arguments.timeout_ms(timeout_ms) / 1000
        given = self._given()
        try:
            if (change := await self._next(time.monotonic() + wait_s)) is not None or not self._is_over():
                return change
        except DecodeError:
            raise  # it has the change
        except BaseException:
            self._progress.given = given
            self._is_awaited = False
            raise
        raise UnavailableError("this watch is closed")

    def _given(self) -> int:
        """The count to return to if an exception keeps the next change from the program. Only the outermost frame can
        know that, so each public method does it."""
        if self._is_awaited:  # both would receive the same changes
            raise InvalidArgumentError("another loop is already waiting on this watch: use one watch per loop")
        return self._progress.given

    async def _next(self, until_s: float) -> Change[Any] | None:
        self._is_awaited = True
        change = None
        while not self._is_over() and (change := await self._next_received()) is None and time.monotonic() < until_s:
            if self._on_drained is not None:
                self._on_drained()
            await self._receive(until_s)
        self._is_awaited = False
        if change is None:
            return None
        try:
            return guarded(decode_change(change, self._calls.values))
        except DecodeError as error:
            error.change = guarded(change)
            raise

    async def _next_received(self) -> Change | None:
        while (change := self._progress.next()) is not None and self._omits_queues:
            if not has_queue_keys(change) or not await self._is_tagged(change):
                break
            if (own_change := change_without_queue_rows(change)) is not None:
                return own_change
        return change

    async def _is_tagged(self, change: Change) -> bool:
        """Whether the table has tags. The gateway says so only after the existing rows, so until then a read does."""
        if change.revision:
            return change._has_tags
        if not self._has_tags:
            probe = get_request(QUEUE_PREFIX, Consistency.EVENTUAL)
            status = (await self._calls.send(probe, "", self._timeout_ms)).status
            if status.code != Status.NOT_FOUND:
                raise_unless_read(status)
            self._has_tags = has_tags(table_of(status.shard_id))
        return self._has_tags

    def __repr__(self) -> str:
        state = f"at {self._address}" if self._address else "not entered"
        if self._is_over():
            state = "closed"
        return f"<{type(self).__name__} of {self._progress.table!r}, {state}>"

    @property
    def has_all_rows(self) -> bool:
        """Whether the watch has delivered all rows that existed when it started. Always True without `present`."""
        return self._progress.is_whole

    @property
    def token(self) -> bytes:
        """The resume token: the position just after the last delivered change. Save it once you have processed that
        change, and pass it as `after=token` to resume there, even from another process.

        The token also advances while nothing changes. With `present`, it is empty until all existing rows have been
        delivered.
        """
        return self._progress.token

    async def close(self) -> None:
        """Close the watch. A loop that is iterating over it exits before the next change."""
        self._stop()

    def _stop(self) -> None:
        self._closed.set()
        if self._process == os.getpid():  # the connection belongs to the process that made it
            self._drop()

    def _drop(self) -> None:
        messages, self._messages = self._messages, None
        if messages is not None:
            messages.cancel()

    def _is_over(self) -> bool:
        return self._closed.is_set() or (self._gateways is not None and self._gateways.are_closed)

    def _check_process(self) -> None:
        """Needed after every wait, because a forked child inherits the greenlets that were waiting."""
        if self._process != os.getpid():
            raise UnavailableError("this watch belongs to the process from which this one was forked: make another one")

    def _silent_s(self) -> float:
        """Also counts while the program is busy: then the gateway's messages are waiting when it reads again."""
        return time.monotonic() - max(self._opened_s, self._heard_s)

    async def _receive(self, until_s: float) -> None:
        """Take the next message, at another gateway if need be. Returns without one if the watch or its client is
        closed, or if none comes until then."""
        if self._gateways is None:
            raise InvalidArgumentError("a watch begins when it is entered: `async with table.watch() as changes`")
        while not self._is_over():
            self._check_process()
            if self._messages is not None:
                if (trouble := await self._read(until_s)) is None:
                    return
                if not self._has_heard:
                    self._note_search(trouble)
                if time.monotonic() - self._opened_s < PAUSE_S:
                    self._next_search_s = time.monotonic() + PAUSE_S
                continue
            now_s = time.monotonic()
            if now_s < self._next_search_s:
                if now_s >= until_s:
                    return
                await self._closed.wait(min(self._next_search_s, until_s) - now_s)
                continue
            try:
                search = Attempts(min(self._calls.timeout_ms, max(until_s - now_s, PAUSE_S) * 1000))
                await self._begin(self._calls.attempts(None), search, until_s)
                return
            except (UnavailableError, RateLimitedError) as error:
                self._note_search(error)
                self._next_search_s = time.monotonic() + PAUSE_S

    def _note_search(self, trouble: FlottaError) -> None:
        if not self._is_searching and not self._is_over():
            _LOG.warning("a watch of table %s is waiting for a gateway: %s", self._progress.table, trouble)
        self._is_searching = True

    async def _begin(self, attempts: Attempts, search: Attempts, until_s: float) -> None:
        """Open a stream from the current position, and read its first message. `search` is the time to reach one, and
        `attempts` the time in which it must answer. If `until_s` comes first, a later `_read` waits for the rest."""
        gateways = cast("AsyncGateways", self._gateways)
        request = self._progress.request()
        trouble: FlottaError | None = None
        while True:
            self._check_process()
            address, messages = await gateways.open_stream(_WATCH, request, search)
            self._opened_s = time.monotonic()
            self._has_heard = False
            self._address = address
            self._messages = messages
            self._silent_s_max = gateways.share_s(attempts)
            failure = await self._read(until_s)
            if failure is None:
                return
            trouble = trouble or failure  # the last attempt is short, so the first reason is more informative
            if self._is_over() or not await gateways.backoff(search):
                raise trouble

    async def _read(self, until_s: float) -> FlottaError | None:
        """Read the next message, if one arrives in time. Returns the reason if the watch must move to another
        gateway."""
        messages = self._messages
        address = self._address
        if messages is None or self._is_over():
            self._drop()
            return UnavailableError("the watch is closed")
        silent_at_s = max(self._opened_s, self._heard_s) + self._silent_s_max
        try:
            message = await messages.peek(max(0.0, min(silent_at_s, until_s) - time.monotonic()))
        except RpcError as error:
            self._drop()
            if self._is_over():
                return UnavailableError("the watch is closed")
            trouble = transient_watch_error(error, address, has_answered=self._has_heard)
            if (self._has_heard or not error.was_sent) and not error.is_failover:
                return trouble  # perhaps only a proxy's doing, so this gateway gets another try
        else:
            if message is not None:
                self._has_heard = True
                self._is_searching = False
                self._silent_s_max = SILENT_S
                self._heard_s = time.monotonic()
                self._progress.take(_WATCH.parse(message), message)
                messages.advance()
                return None
            if until_s < silent_at_s and self._silent_s() < self._silent_s_max:
                return None
            trouble = UnavailableError(f"the gateway at {address} sent nothing for {self._silent_s():.1f} s")
        self._drop()
        cast("AsyncGateways", self._gateways).switch_from(address)
        return trouble
