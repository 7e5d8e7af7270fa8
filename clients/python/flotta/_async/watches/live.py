"""Live copies: in-memory copies of a table's rows that stay up to date.

Invariants:
- Each read sees all rows of one state, even during a reload. The next read may see a later state. If the table has
  several shards, a state may have a change of one shard without an earlier one of another.
- While the cluster rejects the copy's watch, reads raise that error. During an outage or rate limiting, reads return
  the last known state.
- With a bound on staleness, a read raises unless a proof (`freshness.py`) covers all writes and expiries that are older
  than the bound.
- Once a copy has loaded all rows, it stops only when it or its client is closed.
- In a forked child the first read restarts the copy, and waits for its rows. A child that never reads it connects to
  nothing.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Self

from flotta_cluster.hashing import table_key_hash
from flotta_cluster.ranges import after_prefix
from flotta_cluster.tables.namespace_rows import HIDDEN_START
from flotta_proto.flotta.watch_pb2 import ShardProof
from flotta_proto.kvdb.gateway_pb2 import GetRequest

from flotta import _threads
from flotta._async.calls import AsyncCalls
from flotta._async.channels import CLOSED
from flotta._async.primitives import Background, Event, from_any_thread, run_in_thread
from flotta._async.watches.live_proofs import AsyncProver, ProofEvents
from flotta._async.watches.watches import PAUSE_S, AsyncWatch
from flotta._core import arguments
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta._core.values import decode_change
from flotta._core.watches.expiries import Expiries
from flotta._core.watches.freshness import Proof
from flotta._core.watches.live_rows import Key, LiveRows, RowForm, Rows
from flotta._core.watches.range_guard import guarded
from flotta._core.watches.watch_progress import WatchProgress
from flotta.changes import Change, with_deleted_keys
from flotta.errors import CompactedError, FlottaError, InvalidArgumentError, RateLimitedError, UnavailableError
from flotta.models import Data, Duration, V
from flotta.primatomic_errors import namespace_error

START_TIMEOUT_MS = 30_000
REFUSED_PAUSES = 5  # a refused copy asks again after so many usual pauses
RECENT_KEYS_MAX = 4_096
STALENESS_MS_MIN = 100

_WAS_CLOSED = "this copy was closed"
_LOG = logging.getLogger("flotta")

AS_BYTES: RowForm[bytes] = RowForm(lambda key: key, lambda error: error)
AS_TEXT: RowForm[str] = RowForm(lambda key: key.decode(), namespace_error, end=HIDDEN_START)
"""For namespaces, whose tables also have the rows of locks and regions."""


class AsyncLive(LiveRows[Key, V]):
    """A read-only dict that stays in sync with a table, returned by `AsyncTable.live`. Reads send no requests.

    It can be read from any thread. In a forked process, the first read blocks until the copy has resumed syncing there.
    Closing the client closes the copy.

    If its watch cannot resume, the copy reloads all rows, and serves the old ones meanwhile. If the table is dropped or
    the client loses read permission, reads raise that error until a few seconds after access is restored. `copy()` has
    either all or none of a transaction's writes to one shard.

    The first read after a fork blocks even in an event loop. If the copy cannot sync then, it serves its state as of
    the fork.

    With `max_staleness_ms`, it never serves rows that are older than that: reads raise UnavailableError instead.

    A value that does not fit the table's type raises DecodeError only when it is read.
    """

    def __init__(
        self, calls: AsyncCalls, prefix: bytes, form: RowForm[Key], max_staleness_ms: Duration | None = None
    ) -> None:
        super().__init__(form, calls.values, _checked_bound_ms(max_staleness_ms))
        self._calls = calls.of_table(calls.table)
        self._callbacks: list[Callable[[Change[V]], object]] = []
        self._waiters: list[Callable[[], None]] = []  # are woken at each change
        self._applied: dict[tuple[int, int], int] = {}  # the revision that readers see of each shard, split ones too
        self._recent: dict[bytes, int] = {}  # the revision of the last change of some keys
        self._table_id = ""
        self._prefix = prefix
        self._watch: AsyncWatch | None = None
        self._followed: AsyncWatch | None = None  # the watch whose rows readers see; `_watch` may be a newer one
        self._closed = Event()
        self._known = Event()  # set when all rows are here, or will never be
        self._restarted: dict[int, _threads.Event] = {}  # the same for each forked process
        self._stops: dict[int, Callable[[], None]] = {}  # end the restarted copy of each process
        self._is_over = False
        self._expiries = Expiries()  # only with a bound
        self._shard_times: Sequence[ShardProof] = ()  # of the last proof
        self._following: Background | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Stop syncing. Later reads raise UnavailableError (`Unavailable` for a namespace)."""
        process = os.getpid()
        if process in self._stops or process != self._process:
            self._end(UnavailableError(_WAS_CLOSED))
            self._stops.setdefault(process, lambda: None)()
            self._is_over = True
            self._process = process
            self._following = None
        elif self._following is not None:
            await self._following.stop()

    @property
    def silent_ms(self) -> int:
        """Milliseconds since a gateway last updated the visible rows or confirmed that they are unchanged. Values up to
        10,000 are normal. It keeps growing while the rows are being reloaded."""
        if self._process != os.getpid():
            self._restart()
        return 0 if self._followed is None else int((time.monotonic() - self._followed._heard_s) * 1000)

    async def wait_for(self, version: int, key: Data | None = None, *, timeout_ms: Duration | None = None) -> None:
        """Wait until the copy includes the write that gave one of its keys `version`. Use this to read your own writes.
        Raises UnavailableError after `timeout_ms`, which defaults to the client's timeout. Versions are per shard, so
        `key` is required if the table has several shards. Also pass it if a transaction across shards made the write.
        If the copy has seen no recent change of `key`, this reads the key from the cluster."""
        attempts = self._calls.attempts(timeout_ms)
        wanted = arguments.size("version", version)
        while True:
            self._current()
            moved = Event()
            self._waiters.append(wake := from_any_thread(moved.set))
            try:
                shards = self._applied.copy()
                if key is None and len(shards) > 1:
                    raise InvalidArgumentError(f"key is missing: the table has {max(n for _, n in shards)} shards")
                if key is not None and not arguments.data("key", key).startswith(self._prefix):
                    raise InvalidArgumentError("key does not begin with the prefix of this copy")
                place = 0 if key is None else table_key_hash(self._table_id, arguments.data("key", key))
                is_reached = any(place % count == index and at >= wanted for (index, count), at in shards.items())
                if is_reached and (key is None or await self._has_row(arguments.data("key", key), wanted, attempts)):
                    return
                if attempts.is_over():
                    raise self._form.error(UnavailableError(f"the copy did not reach version {wanted} in time"))
                await moved.wait(min(attempts.left_s(), PAUSE_S))
            finally:
                self._waiters.remove(wake)

    async def _has_row(self, key: bytes, version: int, attempts: Attempts) -> bool:
        """Whether the copy, which has reached revision `version`, shows that write of the key or a later one.

        A transaction across shards gives a row the revision of its prepare, and delivers it later. The key is locked in
        between, so any change of it from `version` on is proof. Namespaces refuse such transactions.
        """
        if self._form is AS_TEXT or self._recent.get(key, 0) >= version:
            return True
        if attempts.is_over():
            return False
        with nothing_written():
            entry = await self._calls.get(GetRequest(key=key), attempts.left_s() * 1000)
        return self._current().get(key) == (None if entry is None else entry.value)

    def on_change(self, callback: Callable[[Change[V]], object]) -> Callable[[Change[V]], object]:
        """Call `callback` with each later change, after the change is applied to the copy. Returns `callback`, so this
        works as a decorator.

        The callback runs in the copy's thread or task and blocks further updates until it returns. Its exceptions are
        logged. After a full reload, it receives a single change that clears the prefix and contains all rows.
        `change.rows` also lists each key that the copy has lost to a deleted range or a reload.
        """
        arguments.callback("callback", callback, "that takes a change")
        self._callbacks.append(callback)
        return callback

    def _announce(self, change: Change, cleared_keys: list[bytes] | None) -> None:
        """Report a change. `cleared_keys` are the keys that its ranges have deleted, or None if they are unknown."""
        for wake in self._waiters.copy():
            wake()
        if cleared_keys and self._callbacks:
            change = with_deleted_keys(change, cleared_keys)
        for callback in self._callbacks.copy():
            try:
                decoded = decode_change(change, self._values)
                callback(guarded(decoded) if cleared_keys is None else decoded)
            except Exception:
                _LOG.exception("on_change of a live copy of table %s failed", self._calls.table)

    async def _start(self, timeout_ms: Duration | None) -> Self:
        """Return once all rows are here."""
        timeout_s = arguments.timeout_ms(START_TIMEOUT_MS if timeout_ms is None else timeout_ms) / 1000
        try:
            self._following = Background(partial(self._follow, self._known.set), self._interrupt)
            if not await self._known.wait(timeout_s):
                text = f"the rows did not arrive within {timeout_s:g} s"
                raise UnavailableError(f"{text}: {self._trouble}" if self._trouble else text)
            self._current()  # raises the error that has ended it
            return self
        except BaseException:
            self._interrupt()
            await self.close()
            raise

    def _restart(self) -> None:
        process = os.getpid()
        known = self._restarted.setdefault(process, _threads.Event())
        if not self._is_over:
            if not known.is_set() and not run_in_thread(partial(self._follow_in_child, known)):
                raise self._form.error(UnavailableError("no thread can be started to keep this copy up to date"))
            known.wait(START_TIMEOUT_MS / 1000)
        self._process = process

    async def _follow_in_child(self, known: _threads.Event) -> None:
        """Each of the first readers starts this, and one continues. Nothing that the parent's threads used is safe."""
        stop = from_any_thread(self._interrupt)
        if self._stops.setdefault(os.getpid(), stop) is not stop:
            return
        self._writing = threading.RLock()
        self._closed = Event()
        self._watch = None
        self._waiters = []
        if self._is_torn:
            self._refuse(UnavailableError("this copy was forked during a change, and no gateway has answered since"))
        self._calls.connections.on_close.append(stop)
        await self._follow(known.set)

    def _interrupt(self) -> None:
        self._closed.set()
        if self._watch is not None:
            self._watch._stop()

    async def _follow(self, on_known: Callable[[], None]) -> None:
        process = os.getpid()  # a forked child inherits greenlets
        end: FlottaError = UnavailableError(_WAS_CLOSED)
        try:
            gateways = self._calls.cluster
            while not self._closed.is_set() and process == os.getpid():
                pause_s = PAUSE_S
                try:
                    await self._reload(on_known)
                except CompactedError as error:
                    self._trouble = str(error)
                    if self._bound_ms:  # so that a merge of shards fails no read
                        pause_s = min(pause_s, self._bound_ms / 10_000)
                except (UnavailableError, RateLimitedError) as error:
                    self._trouble = str(error)
                except FlottaError as error:
                    if self._followed is None:
                        raise
                    self._refuse(error)
                    pause_s *= REFUSED_PAUSES
                except Exception as error:  # raised by the program's own function for tokens
                    self._trouble = f"the rows cannot be read: {type(error).__name__}: {error}"
                    if self._followed is None:
                        raise UnavailableError(self._trouble) from error
                    _LOG.warning("a live copy of table %s is not kept up to date: %s", self._calls.table, self._trouble)
                    pause_s *= REFUSED_PAUSES
                if self._followed is not None and (self._known.is_set() or not self._bound_ms):
                    on_known()  # a forked child shows the last state
                if gateways.are_closed:
                    end = UnavailableError(CLOSED)
                    break
                await self._closed.wait(pause_s)
        except FlottaError as error:
            end = error
        finally:
            if process == os.getpid():
                self._is_over = True
                self._end(end)
                on_known()

    async def _reload(self, on_known: Callable[[], None]) -> None:
        """Replace all rows, and follow their changes until the watch ends."""
        progress = WatchProgress(self._calls.table, self._prefix, present=True)
        self._watch = AsyncWatch(self._calls, progress, is_typed=self._values is not None)
        if self._closed.is_set():
            return
        async with self._watch as changes:
            fresh = Rows()
            expiries = Expiries()
            async for change in changes:
                if self._bound_ms and change.cleared:  # the rows are sent again
                    expiries = Expiries()
                self._apply(change, fresh)
                if self._bound_ms:
                    expiries.note(change, ())
                if progress.is_whole:
                    break
            else:
                return
            self._show(fresh, expiries, progress)
            if self._bound_ms:
                await self._follow_with_proofs(changes, progress, on_known)
            else:
                on_known()
                await self._follow_changes(changes)

    def _show(self, fresh: Rows, expiries: Expiries, progress: WatchProgress) -> None:
        """Replace all rows. They are newer than the old ones, so the last proof covers them too."""
        self._recent.clear()
        old_keys = list(self._rows) if self._failure is None else None  # a failure has emptied the copy
        place = progress.position()
        if place.table_id == self._table_id:
            expiries.expire(place.table_id, self._shard_times)
        fresh.expired = expiries.expired
        self._expiries = expiries
        self._replace(fresh)
        self._followed = self._watch
        self._table_id = place.table_id
        self._applied = place.revisions
        rows: list[tuple[bytes, bytes | None]] = list(fresh.items()) if self._callbacks else []
        everything = [(self._prefix, after_prefix(self._prefix) or None)]
        self._announce(
            Change(revision=0, time_ms=0, rows=rows, cleared=everything, _times=[(0, 0, 0, 0)] * len(rows)), old_keys
        )

    async def _follow_changes(self, changes: AsyncWatch) -> None:
        async for change in changes:
            if self._bound_ms:
                with self._writing:
                    cleared_keys = self._apply(change)
                    self._expiries.note(change, cleared_keys)
            else:
                cleared_keys = self._apply(change)
            if len(self._recent) > RECENT_KEYS_MAX:
                self._recent.clear()
            for key, _ in change.rows:
                self._recent[key] = change.revision
            self._applied[change.shard_index, change.shard_count] = change.revision
            self._announce(change, cleared_keys)

    async def _follow_with_proofs(
        self, changes: AsyncWatch, progress: WatchProgress, on_known: Callable[[], None]
    ) -> None:
        def accept(proof: Proof) -> None:
            self._expiries.expire(self._table_id, proof.shards)
            self._shard_times = proof.shards
            self._proven_ms = proof.sent_ms
            self._trouble = ""
            if self._is_proven():
                on_known()

        def note_failure(error: Exception) -> None:
            self._trouble = str(error)
            if self._known.is_set():
                on_known()  # a read in a forked child raises, instead of waiting
            elif isinstance(error, InvalidArgumentError):  # the gateway is too old
                self._refuse(error)
                on_known()

        events = ProofEvents(accept, note_failure, changes._stop)
        prover = AsyncProver(self._calls, self._prefix, self._bound_ms, progress.position(), self._writing, events)
        try:
            changes._on_drained = lambda: prover.note_applied(progress.position())
            await self._follow_changes(changes)
        finally:
            await prover.stop()


def _checked_bound_ms(given: Duration | None) -> int:
    bound_ms = arguments.limit_ms("max_staleness_ms", given, "for no bound", arguments.UINT32_MAX)
    if 0 < bound_ms < STALENESS_MS_MIN:
        raise InvalidArgumentError(
            f"max_staleness_ms is {bound_ms}; it must be {STALENESS_MS_MIN} or more. For fresher rows, use get"
        )
    return bound_ms
