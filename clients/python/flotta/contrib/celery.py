"""A result backend and a beat scheduler for Celery.

Invariants: a part of a chord counts once, however often it is delivered. A beat sends a task only after its
compare-and-swap on the entry's last run has succeeded, so several beats need no leader.
"""

from __future__ import annotations

import hashlib
import json
import logging
import math
import os
import re
import time
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from datetime import datetime
from functools import cached_property
from typing import Any, TypeVar

from celery import beat, exceptions, maybe_signature, states
from celery.backends.base import KeyValueStoreBackend
from celery.result import GroupResult, allow_join_result, result_from_tuple
from celery.utils.time import get_exponential_backoff_interval

import flotta
from flotta._core.arguments import as_ttl
from flotta._core.transactions.outside_calls import refuse_in_transaction
from flotta.contrib._tables import OUTAGE_ERRORS, SharedTable, fit_key, shared_table, warn_of_unknown_options
from flotta.models import Duration

logger = logging.getLogger(__name__)
TIMEOUT_MS = 10_000  # outlasts a fail-over: a result that is not stored leaves its caller waiting
CLAIM_TTL_MS = 60_000  # if the worker that completes a chord dies, a redelivered part may take over after this time
RETRY_S = 1.0
ZONE_KEY = "celery-timezone"  # a row of its own, because earlier releases reject further fields in an entry's row
R = TypeVar("R")
Hook = Callable[..., object] | None


def _table(url: str) -> SharedTable:
    return shared_table(url, timeout_ms=TIMEOUT_MS)


def _masked(url: str) -> str:
    return re.sub(r"://.*@", "://**@", url, flags=re.DOTALL)


def _ttl_ms(seconds: float | None) -> Duration | None:
    return as_ttl(math.ceil((seconds or 0) * 1000))


def _set_ttl(commit: flotta.Conditional[bytes], key: str, ttl_ms: Duration | None) -> None:
    if ttl_ms is None:
        commit.persist(key)
    else:
        commit.touch(key, ttl_ms=ttl_ms)


class Backend(KeyValueStoreBackend):  # type: ignore[misc]
    """Stores results and chords in the table that the URL names: `result_backend = "flotta://host:7000/celery"`."""

    supports_autoexpire = supports_native_join = supports_result_compression = True

    def __init__(self, app: Any, url: str | None = None, **options: Any) -> None:
        super().__init__(app=app, url=url, **options)
        self._table = _table(url or "")
        if re.search(r"://[^:@/]+@", url or ""):  # Celery masks only a password, and reports without loading a backend
            raise flotta.InvalidArgumentError(
                "`celery report` would print the token in result_backend; put a colon before it, as in "
                "flotta://:TOKEN@host:7000/celery"
            )
        setting = "result_backend_transport_options"
        warn_of_unknown_options(setting, app.conf.get(setting) or (), "global_keyprefix")

    def __reduce__(self, args: tuple[Any, ...] = (), kwargs: dict[str, Any] | None = None) -> Any:
        return super().__reduce__(args, {**(kwargs or {}), "url": self.url, "expires": self.expires})

    def as_uri(self, include_password: bool = False) -> str:
        return str(self.url) if include_password else _masked(self.url)

    def exception_safe_to_retry(self, exc: Exception) -> bool:
        return isinstance(exc, OUTAGE_ERRORS)

    def _retry(self, call: Callable[[flotta.Table[bytes]], R]) -> R:
        """Applies `result_backend_always_retry` where Celery does not. `call` must be idempotent."""
        retries = 0
        while True:
            try:
                return self._table.run(call)
            except OUTAGE_ERRORS as error:
                if not self.always_retry or retries >= self.max_retries:
                    raise
                logger.warning("the result backend is unavailable, retrying: %s", error)
            retries += 1
            base_ms = self.base_sleep_between_retries_ms
            max_ms = self.max_sleep_between_retries_ms
            time.sleep(get_exponential_backoff_interval(base_ms, retries, max_ms, full_jitter=True) / 1000)

    def get(self, key: bytes) -> bytes | None:
        entry = self._table.run(lambda table: table.get(fit_key(key)))
        return None if entry is None else entry.value

    def mget(self, keys: Collection[bytes]) -> list[bytes | None]:
        entries = self._retry(lambda table: table.get_many(map(fit_key, keys)))
        return [None if entry is None else entry.value for entry in entries]

    def set(self, key: bytes, value: str | bytes) -> None:
        self._table.run(lambda table: table.put(fit_key(key), value, ttl_ms=_ttl_ms(self.expires)))

    def _set_with_state(self, key: bytes, value: str | bytes, state: str) -> None:
        """A success is final. Celery checks that in an earlier read, which races with a second delivery of the task."""
        name = fit_key(key)
        ttl_ms = _ttl_ms(self.expires)

        def store(t: flotta.Transaction[bytes]) -> None:
            row = t.get(name)
            if row is None or self.decode(row.value).get("status") != states.SUCCESS:  # groups have none
                t.put(name, value, ttl_ms=ttl_ms)

        try:
            self._table.run(lambda table: table.put(name, value, ttl_ms=ttl_ms, if_absent=True))
        except flotta.AlreadyExistsError:
            self._table.table.transact(store)

    def store_result(self, *arguments: Any, **options: Any) -> Any:
        refuse_in_transaction("storing a task's result")
        return super().store_result(*arguments, **options)

    def delete(self, key: bytes) -> None:
        refuse_in_transaction("deleting a result")
        self._table.run(lambda table: table.delete(fit_key(key)))

    def wait_for(
        self, task_id: str, timeout: float | None = None, interval: float = 0.5, on_interval: Hook = None, **_: Any
    ) -> Any:
        with closing(self._wakeups([task_id], timeout, interval, on_interval)) as wakeups:
            metas = (self.get_task_meta(task_id) for _ in wakeups)
            meta = next(meta for meta in metas if meta["status"] in states.READY_STATES)
        if on_interval and meta["status"] in states.PROPAGATE_STATES:
            on_interval()  # raises the error of a failed parent, which says more than the ChordError that it caused
        return meta

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = 0.5,
        on_interval: Hook = None,
        max_iterations: int | None = None,
        **options: Any,
    ) -> Iterator[tuple[str, Any]]:
        pending = set(task_ids)
        with closing(self._wakeups(pending, timeout, interval, on_interval)) as wakeups:
            for iteration, _ in enumerate(wakeups, 1):
                # Celery removes the ids that it yields from the set.
                yield from super().get_many(pending, interval=0, max_iterations=1, **options)
                if not pending or iteration == max_iterations:
                    return

    def _wakeups(
        self, pending: Collection[str], timeout: float | None, interval: float | None, on_interval: Hook
    ) -> Generator[None, None, None]:
        """Yields whenever the results should be read: at first, when a watched one changes, and after each interval.

        It watches one pending task at a time, since a watch of all would deliver every result in the table.
        """
        refuse_in_transaction("waiting for a result")  # a task of this transaction cannot start before its commit
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        watched = None
        with ExitStack() as stack:
            while True:
                yield
                if on_interval:
                    on_interval()
                if (left_s := deadline - time.monotonic()) <= 0:
                    raise exceptions.TimeoutError("The operation timed out.")
                wait_s = min(left_s, interval or 0.5)
                try:
                    if watched not in pending:
                        stack.close()
                        watched = next(iter(pending))
                        changes = stack.enter_context(self._table.table.watch(fit_key(self.get_key_for_task(watched))))
                    else:
                        changes.next(timeout_ms=wait_s * 1000)
                except flotta.FlottaError:  # such as the limit of watches; a lasting fault also fails the next read
                    watched = None
                    time.sleep(wait_s)

    def _chord(self, group_id: str) -> tuple[str, Duration | None]:
        """The prefix of a chord's rows, whose tag keeps them in one shard, and their TTL."""
        tag = hashlib.sha256(self.get_key_for_chord(group_id)).hexdigest()[:32]
        return f"celery-chord-{{{tag}}}-", _ttl_ms(getattr(self, "chord_expires", self.expires))

    def apply_chord(self, header_result_args: tuple[str, Any], body: Any, **_: Any) -> None:
        group_id, results = header_result_args
        # The parts alone do not show how groups were nested. A lazy header must not be consumed here.
        is_lazy = type(results) not in (list, tuple)  # Celery wraps a generator in a subclass of list
        if not is_lazy and any(isinstance(result, GroupResult) for result in results):
            chord, ttl_ms = self._chord(group_id)
            header = self.encode(self.app.GroupResult(group_id, results).as_tuple())
            self._retry(lambda table: table.put(chord + "header", header, ttl_ms=ttl_ms))

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        chord, ttl_ms = self._chord(group_id)
        self._retry(lambda table: table.put(chord + "size", str(chord_size), ttl_ms=ttl_ms))

    def add_to_chord(self, group_id: str, result: Any) -> None:
        chord, ttl_ms = self._chord(group_id)
        added, marker = chord + "added", f"{chord}added-{os.urandom(16).hex()}"  # with the marker, a retry counts once
        commit = self._table.table.conditional().if_absent(marker).put(marker, b"", ttl_ms=ttl_ms)
        _set_ttl(commit.increment(added), added, ttl_ms)
        self._retry(lambda _: commit.commit())

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        if not request.id or not request.group:
            return
        chord, ttl_ms = self._chord(request.group)
        index = "last" if request.group_index is None else f"{request.group_index:012}"
        part = fit_key(f"{chord}part-{index}-{request.id}")
        value = self.encode([request.id, state, self.encode_result(result, state)])
        commit = self._table.table.conditional().if_absent(part).put(part, value, ttl_ms=ttl_ms)
        commit.increment(chord + "returned")
        for name in ("header", "size", "added", "returned"):
            _set_ttl(commit, chord + name, ttl_ms)
        commit.get(chord + "size").get(chord + "added").get(chord + "returned")
        # A redelivered part may still have to complete the chord, if its first worker died after this commit.
        commit.otherwise().get(chord + "size").get(chord + "added").get(chord + "returned")
        entries = self._retry(lambda _: commit.commit()).results[-3:]
        size, added, returned = (int(entry.value) if entry else 0 for entry in entries)
        if not size or returned != size + added:
            return
        # Read before claiming, so that an outage cannot make the claim expire before the body is sent.
        header, parts = self._retry(lambda table: (table.get(chord + "header"), list(table.scan(chord + "part-"))))
        if self._claim(chord):
            self._send_body(request, lambda: self._header_results(header, parts, returned))
            try:
                self._retry(lambda table: table.delete_range(chord, count=False))
            except OUTAGE_ERRORS as error:  # the task and its chord have succeeded
                logger.warning("the rows of chord %r may remain until they expire: %s", request.group, error)

    def _claim(self, chord: str) -> bool:
        """Whether this caller sends the body. A retry recognises its own claim by the token."""
        key = chord + "claim"
        token = os.urandom(16)
        claim = self._table.table.conditional().if_exists(chord + "size").if_absent(key)
        claim.put(key, token, ttl_ms=CLAIM_TTL_MS).get(key).otherwise().get(key)
        holder = self._retry(lambda _: claim.commit()).results[-1]
        return holder is not None and bool(holder.value == token)

    def _send_body(self, request: Any, join: Callable[[], Any]) -> None:
        body = maybe_signature(request.chord, app=self.app)
        try:
            body.delay(join())
        except Exception as error:
            logger.exception("Chord %r raised: %r", request.group, error)
            if not isinstance(error, exceptions.ChordError):
                error = exceptions.ChordError(f"Join error: {error!r}")
            self.chord_error_from_stack(body, error)

    def _header_results(self, header: flotta.Entry[bytes] | None, rows: list[flotta.Entry[bytes]], size: int) -> Any:
        parts = [self.decode(row.value) for row in rows]
        if len(parts) != size:
            raise exceptions.ChordError(f"{size - len(parts)} of the header's {size} results have expired")
        for task_id, state, value in parts:
            if state in states.PROPAGATE_STATES:
                cause = self.exception_to_python(value)
                raise exceptions.ChordError(f"Dependency {task_id} raised {cause!r}") from cause
        if header is None:
            return [value for _, _, value in parts]
        values = {task_id: value for task_id, _, value in parts}
        return self._nest(result_from_tuple(self.decode(header.value), self.app), values)

    def _nest(self, result: Any, values: dict[str, Any]) -> Any:
        """The parts in the header's shape. Celery's join would wait indefinitely for an expired nested result."""
        if isinstance(result, GroupResult):
            return [self._nest(child, values) for child in result.results]
        if result.id in values:
            return values[result.id]
        with allow_join_result():
            return result.get(timeout=self.app.conf.result_chord_join_timeout)


class Scheduler(beat.Scheduler):  # type: ignore[misc]
    """Runs `beat_schedule`, and keeps each entry's last run in the table of `beat_dburi`, or else of `result_backend`.
    Any number of beats may run it: each due task is sent at most once."""

    def __init__(self, app: Any, *arguments: Any, **options: Any) -> None:
        self._url = str(app.conf.get("beat_dburi") or app.conf.result_backend)
        if not self._url.startswith(("flotta://", "flottas://")):
            raise exceptions.ImproperlyConfigured("set beat_dburi to a URL such as flotta://localhost:7000/celery")
        self._table = _table(self._url)
        super().__init__(app, *arguments, **options)

    def setup_schedule(self) -> None:
        self.merge_inplace(self.app.conf.beat_schedule)  # first, since it removes all other entries
        self.install_default_entries(self.schedule)

    @cached_property
    def _zone_changed_s(self) -> float:
        """When the time zone last changed, which restarts all schedules. A beat records its zone only once, so two
        with different zones do not keep postponing the runs."""
        zone = str(self.app.timezone)

        def record(stored: bytes) -> bytes | str:
            return stored if json.loads(stored)[0] == zone else json.dumps([zone, self.app.now().timestamp()])

        first = json.dumps([zone, 0]).encode()
        return float(
            json.loads(self._table.run(lambda table: table.update(ZONE_KEY, record, default=first)) or first)[1]
        )

    @property
    def info(self) -> str:
        return f"    . db -> {_masked(self._url)}"

    def tick(self) -> float:
        """Sends what is due, and returns the seconds to sleep. Celery's heap of next runs is not used, because other
        beats reorder them."""
        entries = {fit_key(f"celery-beat-{name}"): entry for name, entry in self.schedule.items()}
        try:
            rows = self._table.run(lambda table: table.get_many(entries))
            delays = [self._send_if_due(key, entries[key], row) for key, row in zip(entries, rows, strict=True)]
        except flotta.FlottaError as error:
            logger.error("beat: cannot read or record the last runs, retrying in %g s: %s", RETRY_S, error)
            return RETRY_S
        return float(min([self.max_interval, *delays]))

    def _send_if_due(self, key: bytes, entry: Any, row: flotta.Entry[bytes] | None) -> float:
        zone_changed_s = self._zone_changed_s
        try:
            if row is not None:
                last_run_s, entry.total_run_count = json.loads(row.value)
                entry.last_run_at = datetime.fromtimestamp(max(last_run_s, zone_changed_s), entry.default_now().tzinfo)
            is_due, delay_s = self.is_due(entry)
        except Exception:  # one broken entry must not stop the others
            logger.exception("beat: cannot calculate the next run of %r", entry.name)
            return math.inf
        if row is not None and not is_due:
            return math.inf if delay_s is None else float(delay_s)
        producer = self.producer  # waits for the broker before the run is claimed
        # A new entry is recorded before it is due, so that restarts do not postpone its first run.
        claimed = next(entry) if is_due else entry
        value = json.dumps([claimed.last_run_at.timestamp(), claimed.total_run_count])
        with suppress(flotta.VersionMismatchError, flotta.AlreadyExistsError):  # another beat was first
            self._table.table.put(key, value, if_version=row.version if row else 0)
            if is_due:
                self.schedule[entry.name] = claimed
                self.apply_entry(claimed, producer=producer)
        return 0
