"""A kombu transport, which makes Flotta a Celery broker.

A queue is a Flotta queue in the URL's table, and a job's body is kombu's JSON envelope. Exchanges have a table of their
own, because a gateway that serves a watch receives every change of its shard.

A process imports the client when it sends its first task, which delays that task.

Sending with Celery's default routing takes one request. A named exchange takes one, plus one per queue.

Invariants: callbacks run only in the thread that drains events. An outage does not disconnect a consumer, since a
reconnect redelivers its running tasks.
"""

from __future__ import annotations

import hashlib
import math
import os
import re
import socket
import sys
import time
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from functools import partial
from typing import Any
from urllib.parse import quote

import flotta_kombu  # noqa: F401  # registers the schemes, also where no entry point is loaded
from amqp.protocol import queue_declare_ok_t
from flotta_cluster.queue_rows import ATTEMPTS_MAX, PRIORITY_MAX, queue_name_fault
from kombu.transport import virtual
from kombu.transport.base import to_rabbitmq_queue_arguments
from kombu.utils import json

import flotta
from flotta._core.transactions.outside_calls import refuse_in_transaction
from flotta._observers.observed_jobs import ticket_of
from flotta._observers.registry import is_tracing
from flotta._threads import new_waiter, wake
from flotta.contrib._celery_groups import declared_group
from flotta.contrib._kombu.declarations import Declaration, QueueArguments
from flotta.contrib._kombu.exchanges import EventBatcher, ExchangeSubscription, StoredExchange, logger
from flotta.contrib._kombu.inbox import BATCH_MAX, JobInbox, JobMessage
from flotta.contrib._kombu.options import DEFAULTS, check_options, name_prefix
from flotta.contrib._kombu.prefixes import warn_of_stranded_tasks
from flotta.contrib._tables import OUTAGE_ERRORS, fit_key, shared_table
from flotta.urls import parse_url

TIMEOUT_MS = 10_000  # outlasts a failover
EVENTS = "celeryev"  # Celery's exchange
JOB_GROUP = "job_group"  # an option and a header; Celery uses `group` for its canvases
EARLIEST_ZONE = timezone(timedelta(hours=14))
GENERATED_NAME = re.compile(r"^amq\.gen-|\.[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$")  # by us, kombu or Celery
Inbox = JobInbox | ExchangeSubscription


def _queue_name(name: str) -> str:
    if not queue_name_fault(name):
        return name
    return f"{quote(fit_key(name), safe='')[:100]}~{hashlib.sha256(fit_key(name)).hexdigest()[:32]}"


def _due_s(eta: Any) -> float:
    """Celery's ETA as a Unix time, or 0. The worker checks it again, and knows the zone of a naive one."""
    try:
        due = datetime.fromisoformat(eta)
    except (TypeError, ValueError):  # no ETA, or another application's header
        return 0
    return due.replace(tzinfo=due.tzinfo or EARLIEST_ZONE).timestamp()


def _has_outlived_ttl(message: JobMessage, envelope: dict[str, Any]) -> bool:
    """RabbitMQ delivers a task before its ETA, so the wait for that does not count."""
    if time.time() <= envelope.get("ready_s", math.inf) + message.inbox.message_ttl_s:
        return False
    logger.warning("job %s is discarded, because it has outlived its queue's message_ttl", message.job.id)
    return True


def _continues_task(headers: dict[str, Any]) -> bool:
    """Whether `Task.retry` or `Task.replace` sends this. They then raise, which would discard it with a transaction."""
    return bool(headers.get("retries") or headers.get("replaced_task_nesting"))


def _deliver(message: Any, callback: Callable[[Any], object]) -> None:
    """Celery's callback only passes a task on to the pool, so `_celery_spans` traces that."""
    if is_tracing() and isinstance(message, JobMessage) and "task" not in message.headers:
        with ticket_of(message.job).trace_run():
            callback(message)
    else:
        callback(message)


@dataclass(frozen=True)
class AutoDeleteQueue:
    """A kombu queue that was declared with `auto_delete`."""

    is_durable: bool
    is_private: bool  # no other connection can consume it


class BrokerChannel(virtual.Channel):  # type: ignore[misc]
    """The kombu channel of the Flotta transport.

    Uses kombu's message format and exchange declarations, but not its polling or its restoring by copy.
    """

    min_priority = -PRIORITY_MAX
    max_priority = PRIORITY_MAX

    def __init__(self, connection: Transport, **options: Any) -> None:
        super().__init__(connection, **options)
        self._transport = connection  # kombu clears `connection` on close
        self._prefetch = 0
        self.has_tasks = False  # whether it has delivered a Celery task
        self._auto_delete: dict[str, AutoDeleteQueue] = {}
        self._subscriptions: dict[str, ExchangeSubscription] = {}
        self._polled: dict[str, JobInbox] = {}
        self._inboxes: list[JobInbox] = []  # also cancelled ones that still hold jobs
        self._receivers: OrderedDict[str, tuple[Inbox, bool, Callable[[Any], object]]] = OrderedDict()

    def prepare_queue_arguments(self, arguments: Any, **options: Any) -> Any:
        return to_rabbitmq_queue_arguments(arguments, **options)

    def queue_declare(self, queue: str | None = None, passive: bool = False, **options: Any) -> Any:
        queue = queue or f"amq.gen-{os.urandom(16).hex()}"
        if options.get("auto_delete"):
            is_private = bool(options.get("exclusive") or GENERATED_NAME.search(queue))
            self._auto_delete[queue] = AutoDeleteQueue(bool(options.get("durable")), is_private)
        if passive:
            return queue_declare_ok_t(queue, self._size(queue), 0)
        if arguments := options.get("arguments"):
            self._transport.queue_arguments[queue] = QueueArguments(arguments, bool(options.get("auto_delete")))
        else:
            self._transport.queue_arguments.pop(queue, None)
        return Declaration(queue, partial(self._size, queue))

    def _size(self, queue: str) -> int:
        stats = self._transport.queue(queue).stats()
        waiting = stats.ready + stats.blocked
        if stats.partial:  # kombu's result cannot say so
            logger.warning("counting queue %r timed out, so it may have more than %d messages", queue, waiting)
        return waiting

    def _purge(self, queue: str) -> int:
        refuse_in_transaction("purging a queue")
        return self._transport.queue(queue).purge()

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any) -> None:
        if queue in self._subscriptions:
            self._subscriptions.pop(queue).stop()
        elif not (if_empty and self._size(queue)):
            refuse_in_transaction("deleting a queue")
            for binding in list(self.state.queue_bindings(queue)):
                self.queue_unbind(queue, binding.exchange, binding.routing_key)
            self._purge(queue)
        self._auto_delete.pop(queue, None)
        self._transport.queue_arguments.pop(queue, None)

    def _pattern(self, exchange: str, routing_key: str) -> tuple[str, str]:
        """A regular expression for the routing keys of a binding, and their common prefix."""
        kind = self.typeof(exchange)
        if kind.type == "topic":
            return kind.key_to_pattern(routing_key), re.split(r"\.?[*#]", routing_key)[0]
        return (".*", "") if kind.type == "fanout" else (re.escape(routing_key), routing_key)

    def _is_temporary(self, queue: str, exchange: str) -> bool:
        if exchange == EVENTS or exchange.endswith(".pidbox"):  # also if declared durable: nothing would delete it
            return True
        declared = self._auto_delete.get(queue)
        if declared is None:
            return False
        kind = self.typeof(exchange).type
        if kind == "topic":
            return declared.is_private and not declared.is_durable
        return bool(kind == "fanout")  # as with kombu's Redis transport, each consumer gets every message

    def queue_bind(self, queue: str, exchange: str, routing_key: str = "", arguments: Any = None, **_: Any) -> None:
        stored = self._transport.exchange(exchange)
        pattern, prefix = self._pattern(exchange, routing_key)
        if self._is_temporary(queue, exchange):
            subscription = self._subscriptions.setdefault(queue, ExchangeSubscription(self._transport.notify))
            subscription.bind(stored, pattern, prefix)
        else:
            self._transport.checked_arguments(queue)
            stored.set_binding(pattern, queue, is_bound=True)
            self.state.binding_declare(queue, exchange, routing_key, arguments)

    def queue_unbind(self, queue: str, exchange: str, routing_key: str = "", **_: Any) -> None:
        pattern = self._pattern(exchange, routing_key)[0]
        if queue in self._subscriptions:
            self._subscriptions[queue].unbind(exchange, pattern)
        else:
            self._transport.exchange(exchange).set_binding(pattern, queue, is_bound=False)
            self.state.binding_delete(queue, exchange, routing_key)

    def _next_delivery_tag(self) -> str:
        return ""  # each delivery of a job gets its own

    def basic_publish(self, message: Any, exchange: str, routing_key: str, **_: Any) -> None:
        # kombu passes the same properties again when it retries.
        headers = message["headers"]
        properties = dict(message["properties"])
        message["properties"] = properties
        transaction = properties.pop("transaction", None)
        if "task" in headers and JOB_GROUP not in headers and (group := declared_group(headers["task"])):
            properties.setdefault(JOB_GROUP, group)
        if JOB_GROUP in properties:  # a retry of the task keeps only its headers
            headers = {**headers, JOB_GROUP: properties.pop(JOB_GROUP)}
            message = {**message, "headers": headers}
        self._inplace_augment_message(message, exchange, routing_key)
        if properties.get("expiration") and "task" not in headers:  # a worker records that its task has expired
            message["expires_s"] = time.time() + float(properties["expiration"]) / 1000
        attempts_max = self._transport.options["attempts_max"]
        if "task" in headers and type(attempts_max) is int and 0 < attempts_max < ATTEMPTS_MAX:
            # The cluster makes dead letters without a worker. One more delivery lets a worker record the failure.
            message["attempts_max"] = attempts_max
            attempts_max += 1
        sent_s = time.time()
        ready_s = max(sent_s, _due_s(headers.get("eta")))
        body = json.dumps({**message, "ready_s": ready_s})
        queues = {routing_key}
        was_sent = False
        if exchange == EVENTS:
            self._transport.send_event(routing_key, body)
            return
        if transaction is None and not _continues_task(headers):
            transaction = self._transport.jobs.running_transaction()
        if exchange and transaction is None:
            queues, was_sent = self._transport.exchange(exchange).route(routing_key, body)
        elif exchange:
            queues = self._transport.exchange(exchange).queues_for_transaction(routing_key)
        if not queues and not was_sent and "task" in headers:
            raise flotta.InvalidArgumentError(f"no queue is bound to exchange {exchange!r} for key {routing_key!r}")
        options: dict[str, Any] = {
            "delay_ms": math.ceil((ready_s - sent_s) * 1000),
            "priority": self._get_message_priority(message),
            "group": "" if headers.get(JOB_GROUP) is None else headers[JOB_GROUP],
        }
        for name in queues:
            self._transport.checked_arguments(name)
            self._transport.jobs.enqueue(transaction, self._transport.queue_name(name), attempts_max, body, **options)

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self._prefetch = prefetch_count
        self.resume()

    def capacity(self) -> int:
        """How many more jobs the prefetch count allows, up to a batch."""
        if not self._prefetch:
            return BATCH_MAX
        return max(0, min(BATCH_MAX, self._prefetch - sum(len(inbox.delivered) for inbox in self._inboxes)))

    def resume(self) -> None:
        """The capacity may have grown."""
        for inbox, _, _ in list(self._receivers.values()):
            if isinstance(inbox, JobInbox):
                inbox.resume()

    def _open_inbox(self, queue: str, capacity: Callable[[], int] | None) -> JobInbox:
        arguments = self._transport.checked_arguments(queue)
        self._transport.check_unprefixed_queue(queue)
        lease_ms = self._transport.options["lease_ms"]
        inbox = JobInbox(self._transport.queue(queue), lease_ms, self._transport.notify, capacity)
        inbox.message_ttl_s = arguments.message_ttl_s
        self._inboxes = [*(other for other in self._inboxes if other.thread.is_alive()), inbox]
        return inbox

    def basic_consume(self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **_: Any) -> None:
        inbox = self._subscriptions.get(queue) or self._open_inbox(queue, self.capacity)
        self._receivers[consumer_tag] = (inbox, no_ack, callback)
        self._transport.notify()

    def basic_cancel(self, consumer_tag: str) -> None:
        if receiver := self._receivers.pop(consumer_tag, None):
            receiver[0].stop()

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        if queue in self._subscriptions:
            return self._next_message(self._subscriptions[queue], no_ack)
        inbox = self._polled[queue] = self._polled.get(queue) or self._open_inbox(queue, None)
        while jobs := inbox.consumer.take(timeout_ms=0):
            inbox.unread.extend(jobs)
            if message := self._next_message(inbox, no_ack):
                return message
        return None

    def deliver_one(self) -> bool:
        """Passes a message to a consumer, if there is one. The queues are served round-robin."""
        for tag, (inbox, no_ack, callback) in list(self._receivers.items()):
            if inbox.error:
                raise inbox.error
            may_deliver = inbox.unread and (isinstance(inbox, ExchangeSubscription) or self.capacity())
            if may_deliver and (message := self._next_message(inbox, no_ack)):
                with suppress(KeyError):  # cancelled by a signal handler
                    self._receivers.move_to_end(tag)
                self.has_tasks |= "task" in message.headers
                _deliver(message, callback)
                return True
        return False

    def _next_message(self, inbox: Inbox, no_ack: bool) -> Any:
        if isinstance(inbox, ExchangeSubscription):
            return self.Message(inbox.unread.popleft(), channel=self) if inbox.unread else None
        for tag, job in inbox.deliver():
            try:
                envelope = json.loads(job.value)
                envelope["properties"]["delivery_tag"] = tag
                envelope["properties"]["delivery_info"]["redelivered"] = job.attempt > 1
                message = JobMessage(envelope, channel=self)
                message.inbox = inbox
                message.job = job
                message.is_exhausted = job.attempt > envelope.get("attempts_max", math.inf)
                has_expired = envelope.get("expires_s", math.inf) < time.time() or _has_outlived_ttl(message, envelope)
            except Exception as error:  # the body can be anything
                logger.error("job %s failed, because it is not a kombu message: %r", job.id, error)
                inbox.retry(tag, f"not a kombu message: {error!r}")
                continue
            if no_ack or has_expired:
                inbox.ack(tag)
            if not has_expired:
                return message
        return None

    def _holder(self, tag: str) -> JobInbox | None:
        """None for a message that needs no acknowledgement, and after the channel has closed."""
        return next((inbox for inbox in self._inboxes if tag in inbox.delivered), None)

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        if inbox := self._holder(delivery_tag):
            inbox.ack(delivery_tag)
            self.resume()

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        if inbox := self._holder(delivery_tag):
            send = partial(inbox.consumer.retry, delay_ms=0) if requeue else partial(inbox.consumer.bury)
            inbox.settle(delivery_tag, partial(send, error="rejected by its consumer"))
            self.resume()

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in [tag for inbox in self._inboxes for tag in list(inbox.delivered)]:
            self.basic_reject(tag, requeue=True)

    def close(self) -> None:
        self._receivers.clear()
        for subscription in self._subscriptions.values():
            subscription.stop()
        error = sys.exception()  # Celery closes its channels while it handles an unrecoverable error
        has_crashed = isinstance(error, Exception) and not isinstance(error, flotta.FlottaError | TimeoutError)
        for inbox in self._inboxes:
            inbox.close(has_crashed=has_crashed)
        self._inboxes = []
        super().close()


class Transport(virtual.Transport):  # type: ignore[misc]
    """The transport of a `broker_url` such as `flotta://host:7000/table`."""

    Channel = BrokerChannel
    can_parse_url = True
    driver_type = driver_name = "flotta"
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset({"direct", "topic", "fanout"})
    )
    # Reconnecting creates dropped tables and their bindings again, and outlasts a read-only table.
    connection_errors = recoverable_connection_errors = (
        *virtual.Transport.connection_errors,
        *(*OUTAGE_ERRORS, flotta.NoTableError, flotta.PreconditionFailedError),
    )

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        if client.alt:
            raise flotta.InvalidArgumentError(
                "the broker takes one URL; list gateways as in flotta://a:7000,b:7000/jobs"
            )
        if (token := parse_url(client.hostname).token) is not None:  # `inspect stats` shows all but the password
            client.hostname, client.password = re.sub(r"://[^?]*@", "://", client.hostname, count=1), token
        self.options = DEFAULTS | client.transport_options
        self.queue_arguments: dict[str, QueueArguments] = {}  # kombu declares a queue once for all channels
        self._waiter = new_waiter()
        self._first = 0
        self._loop_wakeup: LoopWakeup | None = None
        self._events: EventBatcher | None = None
        if "celery.worker.consumer" in sys.modules:
            from flotta.contrib._kombu.worker import connect_worker  # kombu also works without Celery

            connect_worker(self.driver_type)

    def driver_version(self) -> str:
        return flotta.__version__

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        if not (token := self.client.password):
            return uri
        return uri.replace("://", f"://:{quote(token, safe='') if include_password else mask}@", 1)

    def establish_connection(self) -> Any:
        url = self.as_uri(self.client.hostname, include_password=True)
        if self.client.ssl:
            raise flotta.InvalidArgumentError("broker_use_ssl is not supported; begin the URL with flottas:// for TLS")
        check_options(self.options)
        self._prefix = name_prefix(self.options)
        self.jobs = shared_table(url, timeout_ms=TIMEOUT_MS)
        self._exchanges = self.jobs.sibling(f"{self.jobs.name}-exchanges")
        self.jobs.run(lambda table: table.get("ready"))
        return super().establish_connection()

    def queue_name(self, name: str) -> str:
        return _queue_name(self._prefix + name)

    def queue(self, name: str) -> flotta.Queue[bytes]:
        attempts_max = self.options["attempts_max"]
        return self.jobs.client.queue(self.queue_name(name), table=self.jobs.name, attempts_max=attempts_max)

    def checked_arguments(self, queue: str) -> QueueArguments:
        """For a queue that is about to be used as a stored one."""
        arguments = self.queue_arguments.get(queue, QueueArguments())
        arguments.check(queue)
        return arguments

    def check_unprefixed_queue(self, name: str) -> None:
        if self._prefix:
            unprefixed = self.jobs.client.queue(_queue_name(name), table=self.jobs.name)
            warn_of_stranded_tasks(unprefixed, self.queue(name))

    def exchange(self, name: str) -> StoredExchange:
        return StoredExchange(self._exchanges, name, self._prefix)

    def send_event(self, routing_key: str, message: str) -> None:
        if self._events is None or self._events.process != os.getpid():
            self._events = EventBatcher(self.exchange(EVENTS))
        self._events.add(routing_key, message)

    def notify(self) -> None:
        """Wakes the thread that drains events. Any thread may call it."""
        wake(self._waiter)
        if wakeup := self._loop_wakeup:
            wakeup.set()

    def _deliver_one(self) -> bool:
        self._first = (self._first + 1) % (len(self.channels) or 1)
        return any(channel.deliver_one() for channel in self.channels[self._first :] + self.channels[: self._first])

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        has_waited = False
        while not self._deliver_one():
            if (left_s := deadline - time.monotonic()) <= 0:
                raise TimeoutError
            # A worker without an event loop raises its prefetch count only between calls; older ones also acknowledge.
            if has_waited and any(channel.has_tasks and not channel.capacity() for channel in self.channels):
                return
            has_waited = self._waiter.acquire(timeout=min(left_s, 1.0))

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        self.unregister_from_event_loop(connection, loop)
        self._loop_wakeup = LoopWakeup(loop, self._deliver_one)
        self.notify()

    def unregister_from_event_loop(self, connection: Any, loop: Any) -> None:
        wakeup, self._loop_wakeup = self._loop_wakeup, None
        if wakeup:
            wakeup.close()

    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        self.unregister_from_event_loop(connection, None)
        if self._events:
            self._events.close()


class LoopWakeup:
    """Once set, makes kombu's event loop call `work` in each turn until that returns False (the self-pipe trick)."""

    def __init__(self, loop: Any, work: Callable[[], bool]) -> None:
        self._loop = loop
        self._work = work
        self._process = os.getpid()
        self._reader, self._writer = socket.socketpair()
        self._is_set = False
        loop.add_reader(self._reader, self._run)

    def set(self) -> None:
        if not self._is_set:
            self._is_set = True
            with suppress(OSError):  # closed meanwhile
                self._writer.send(b"!")

    def _run(self) -> None:
        if not self._work():
            self._reader.recv(4096)
            self._is_set = False
            if self._work():  # it came while the flag was still set
                self.set()

    def close(self) -> None:
        if self._process == os.getpid() and self._reader.fileno() in self._loop.readers:  # a child shares the poller
            self._loop.remove(self._reader)
        self._reader.close()
        self._writer.close()
