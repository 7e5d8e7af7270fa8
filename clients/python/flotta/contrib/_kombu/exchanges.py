"""Exchanges for the kombu transport: the bindings of queues, and publish/subscribe through watches.

| key after `{hash of the exchange}` | value |
|---|---|
| `bindings` | a JSON list of [regular expression for routing keys, queue] |
| `subscribed` | empty: the exchange has had a subscriber |
| `m/<routing key><position in its batch>` | the latest message, with a TTL. A watch delivers every version |

Celery's events are written in background batches, unless `event_exchange` is renamed.

Invariant: a subscription stores nothing of its own, so a killed subscriber leaves no rows.
"""

from __future__ import annotations

import atexit
import hashlib
import logging
import os
import re
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from kombu.utils import json

import flotta
from flotta._core.transactions.outside_calls import refuse_in_transaction
from flotta._threads import new_waiter, wake
from flotta.contrib._tables import SharedTable, fit_key

logger = logging.getLogger("flotta.contrib.kombu")
MESSAGE_TTL_MS = 10_000
UNREAD_MAX = 10_000
KEY_CHARS_MAX = 100  # of a routing key in a row's key; the message has all of it
EVENTS_PER_COMMIT = 256  # a position is one byte
EVENT_INTERVAL_S = 0.02
FLUSH_TIMEOUT_S = 5.0


def _matches(pattern: str, routing_key: str) -> bool:
    return re.fullmatch(pattern, routing_key, re.DOTALL) is not None


def _bound_queues(row: flotta.Entry[bytes] | None, routing_key: str) -> set[str]:
    bindings = json.loads(row.value) if row else []
    return {queue for pattern, queue in bindings if _matches(pattern, routing_key)}


class StoredExchange:
    """A kombu exchange whose bindings are stored in the table.

    Publishers need not know its type, because each binding is a pattern.
    """

    def __init__(self, table: SharedTable, name: str, name_prefix: str) -> None:
        self.name = name
        self._table = table
        tag = f"{{{hashlib.sha256(fit_key(name_prefix + name)).hexdigest()[:32]}}}"
        self._bindings = tag + "bindings"
        self._subscribed = tag + "subscribed"
        self._messages = tag + "m/"

    def set_binding(self, pattern: str, queue: str, *, is_bound: bool) -> None:
        def change(t: flotta.Transaction[bytes]) -> None:
            row = t.get(self._bindings)
            bindings = {tuple(binding) for binding in json.loads(row.value)} if row else set()
            if ((pattern, queue) in bindings) != is_bound:
                t.put(self._bindings, json.dumps(sorted(bindings ^ {(pattern, queue)})))

        self._table.run(lambda table: table.transact(change))

    def publish(self, messages: list[tuple[str, str]]) -> flotta.Outcome:
        """Sends pairs of routing key and message to the subscribers. The last result is the row of the bindings."""
        commit = self._table.table.conditional().if_exists(self._subscribed)
        for position, (routing_key, message) in enumerate(messages):
            key = fit_key(self._messages + routing_key[:KEY_CHARS_MAX]) + bytes([position])
            commit.put(key, message, ttl_ms=MESSAGE_TTL_MS)
        commit.get(self._bindings).otherwise().get(self._bindings)
        return self._table.run(lambda _: commit.commit())

    def route(self, routing_key: str, message: str) -> tuple[set[str], bool]:
        """Sends `message` to the subscribers. Returns the matching queues, and whether it was sent."""
        outcome = self.publish([(routing_key, message)])
        return _bound_queues(outcome.results[-1], routing_key), outcome.succeeded

    def queues_for_transaction(self, routing_key: str) -> set[str]:
        """The matching queues. Subscribers are served by a table of their own, which no transaction joins."""
        bindings, subscribed = self._table.run(lambda table: table.get_many([self._bindings, self._subscribed]))
        if subscribed is not None:
            refuse_in_transaction(f"a broadcast to the exchange {self.name!r}")
        return _bound_queues(bindings, routing_key)

    def watch(self, prefix: str) -> flotta.Watch[bytes]:
        """Starts a watch of the messages whose routing keys have this prefix."""
        if self._table.run(lambda table: table.get(self._subscribed)) is None:
            self._table.table.put(self._subscribed, b"")
        return self._table.table.watch(fit_key(self._messages + prefix[:KEY_CHARS_MAX])).__enter__()


class EventBatcher:
    """Publishes Celery's events in the background. Otherwise each would stall its worker for a commit, and on a full
    disk for a whole timeout, just when the worker should drain the queue."""

    def __init__(self, exchange: StoredExchange) -> None:
        self.process = os.getpid()
        self._unsent: deque[tuple[str, str]] = deque(maxlen=UNREAD_MAX)
        self._waiter = new_waiter()
        self._is_closed = False
        self._thread = threading.Thread(target=self._send, args=(exchange,), name="flotta-events", daemon=True)
        self._thread.start()
        atexit.register(self.close)

    def add(self, routing_key: str, message: str) -> None:
        self._unsent.append((routing_key, message))
        wake(self._waiter)

    def close(self) -> None:
        atexit.unregister(self.close)
        if self.process == os.getpid():
            self._is_closed = True
            wake(self._waiter)
            self._thread.join(FLUSH_TIMEOUT_S)

    def _send(self, exchange: StoredExchange) -> None:
        while not self._is_closed or self._unsent:
            if count := min(len(self._unsent), EVENTS_PER_COMMIT):
                try:
                    exchange.publish([self._unsent.popleft() for _ in range(count)])
                except flotta.FlottaError as error:
                    logger.warning("%d events may be lost: %s", count, error)
                time.sleep(EVENT_INTERVAL_S)
            else:
                self._waiter.acquire()


class ExchangeSubscription:
    """A temporary queue in this process's memory. A thread for each binding fills `unread`, and calls `notify`."""

    def __init__(self, notify: Callable[[], None]) -> None:
        self.unread: deque[Any] = deque(maxlen=UNREAD_MAX)
        self.error: Exception | None = None
        self._notify = notify
        self._watches: dict[tuple[str, str], flotta.Watch[bytes]] = {}

    def bind(self, exchange: StoredExchange, pattern: str, prefix: str) -> None:
        if (binding := (exchange.name, pattern)) not in self._watches:
            self._watches[binding] = exchange.watch(prefix)
            listen = partial(self._listen, binding, partial(exchange.watch, prefix))
            threading.Thread(target=listen, name="flotta-watch", daemon=True).start()

    def unbind(self, exchange: str, pattern: str) -> None:
        if watch := self._watches.pop((exchange, pattern), None):
            watch.close()

    def stop(self) -> None:
        for binding in list(self._watches):
            self.unbind(*binding)

    def _listen(self, binding: tuple[str, str], reopen: Callable[[], flotta.Watch[bytes]]) -> None:
        try:
            while watch := self._watches.get(binding):
                try:
                    for change in watch:
                        for entry in sorted(change.entries, key=lambda entry: entry.key[-1]):
                            self._receive(binding, json.loads(entry.value))
                    return
                except flotta.CompactedError as error:  # no reason to reconnect, which would redeliver running tasks
                    logger.warning("messages of exchange %r may have been missed: %s", binding[0], error)
                    watch = reopen()
                    if binding in self._watches:
                        self._watches[binding] = watch
                    else:
                        watch.close()
        except Exception as error:  # the channel raises it
            self.error = error
            self._notify()

    def _receive(self, binding: tuple[str, str], message: Any) -> None:
        routing_key = message["properties"]["delivery_info"]["routing_key"]
        matching = (
            other for other in list(self._watches) if other[0] == binding[0] and _matches(other[1], routing_key)
        )
        if next(matching, None) == binding:  # once, however many bindings match
            if len(self.unread) == UNREAD_MAX - 1:
                logger.warning("%d messages of exchange %r are unread; dropping the oldest", UNREAD_MAX, binding[0])
            self.unread.append(message)
            self._notify()
