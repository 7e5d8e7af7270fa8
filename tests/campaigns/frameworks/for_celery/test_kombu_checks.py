"""The broker's behaviour that kombu's and Celery's own tests do not cover: test_kombu_checks.py URL. CI runs it too."""

import asyncio
import json
import logging
import os
import shlex
import subprocess
import sys
import threading
import time
import unittest
import uuid
import warnings
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest import mock

import flotta
from celery import Celery, chord
from celery.contrib.testing.worker import start_worker
from celery.exceptions import Ignore, Reject
from flotta._core.transactions import outside_calls
from flotta._sync.queues import last_attempts
from flotta_cluster.queue_rows import QueueKeys
from kombu import Connection, Exchange, Queue, binding
from kombu.common import Broadcast

from tests.harness.waiting import wait_until

URL = sys.argv.pop(1)
BROKER = f"{URL}/broker?timeout_ms=30000"
TRANSPORT = "flotta.contrib.kombu:Transport"


class Checks(unittest.TestCase):
    def setUp(self):
        self.name = self.id().rpartition(".")[2]
        self.client = self.enterContext(flotta.Client(URL, timeout_ms=30_000))
        self.jobs = self.client.queue(self.name, table="broker")
        self.connection = self.connect()
        self.producer = self.connect().Producer(routing_key=self.name)
        self.app = self.enterContext(Celery(broker=BROKER, broker_transport=TRANSPORT, task_default_queue=self.name))
        self.received = []

    def connect(self, url=BROKER, **options):
        return self.enterContext(Connection(url, transport=TRANSPORT, transport_options=options))

    def consume(self, *queues, **options):
        consumer = self.connection.Consumer(queues or [Queue(self.name)], on_message=self.received.append, **options)
        consumer.consume()
        return consumer

    def receive(self):
        while not self.received:
            self.connection.drain_events(timeout=30)
        return self.received.pop()

    def publish(self, *bodies, **options):
        for body in bodies:
            self.producer.publish(body, **options)

    def test_group_delivers_one_task_at_a_time_despite_prefetch(self):
        self.app.send_task("first", job_group="ann")
        self.client.transact(lambda t: self.app.send_task("second", job_group="ann", transaction=t))
        self.app.send_task("other", job_group=None)
        self.consume(prefetch_count=10)
        held = {message.headers["task"]: message for message in (self.receive(), self.receive())}
        self.assertEqual((set(held), self.jobs.stats().blocked), ({"first", "other"}, 1))
        self.assertEqual(self.connection.default_channel.queue_declare(self.name, passive=True).message_count, 1)
        held["first"].ack()
        self.assertEqual(self.receive().headers["task"], "second")
        with self.assertRaisesRegex(flotta.InvalidArgumentError, "priority"):
            self.app.send_task("urgent", job_group="ann", priority=1)

    def wait_until_settled(self):
        wait_until(lambda: not ((s := self.jobs.stats()).ready or s.running or s.blocked or s.delayed))

    def test_retry_keeps_its_group(self):
        groups = []

        @self.app.task(name="retry_once", bind=True, shared=False)
        def retry_once(task):
            groups.extend(job.group for job in self.jobs.peek(state="running"))
            if not task.request.retries:
                raise task.retry(countdown=0)

        with start_worker(self.app, perform_ping_check=False):
            retry_once.apply_async(job_group="ann")
            self.wait_until_settled()
        self.assertEqual((groups, self.jobs.dead()), (["ann", "ann"], []))

    def test_only_a_started_task_is_dead_when_its_lease_ends(self):
        runs = []
        may_finish = threading.Event()

        @self.app.task(name="wait", shared=False)
        def wait(name):
            runs.append(name)
            may_finish.wait(60)

        wait.delay("started")
        wait.delay("prefetched")
        with start_worker(self.app, perform_ping_check=False):
            wait_until(lambda: runs)
            self.client.table("broker").delete_range(QueueKeys(self.name).lease())
            with self.jobs.consume() as rival:
                (prefetched,) = rival.take(2, timeout_ms=30_000)
                self.assertIn(b"prefetched", prefetched.value)
                self.assertEqual(self.jobs.stats().dead, 1)
                may_finish.set()
                wait_until(lambda: not self.jobs.stats().dead, "the finished task cannot be redriven")
                prefetched.ack()
        self.assertEqual(runs, ["started"])

    def test_task_starts_once_if_the_reply_to_its_start_is_lost(self):
        runs = []
        commit = last_attempts.commit
        lost = [flotta.OutcomeUnknownError("no reply")]

        @self.app.task(name="once", shared=False)
        def task():
            runs.append(None)

        def lose_first_reply(*arguments):
            response = commit(*arguments)
            if lost:
                raise lost.pop()
            return response

        self.enterContext(mock.patch.object(last_attempts, "commit", lose_first_reply))
        with start_worker(self.app, perform_ping_check=False):
            task.delay()
            self.wait_until_settled()
        self.assertEqual((len(runs), lost, self.jobs.dead()), (1, [], []))

    def test_started_job_outlives_its_connection(self):
        self.publish("started", "prefetched")
        self.consume()
        started, _ = self.receive(), self.receive()
        started.inbox.await_start(started.delivery_tag)
        self.assertTrue(started.inbox.start(started.delivery_tag, runs_once=True))
        started.ack()
        self.connection.close()
        stats = self.jobs.stats()
        self.assertEqual((stats.running, stats.ready), (1, 1))
        started.inbox.finish(started.delivery_tag)
        wait_until(lambda: not self.jobs.stats().consumers)
        self.assertEqual((len(self.jobs.peek()), self.jobs.dead()), (1, []))

    def test_tasks_whose_work_is_not_done_become_dead_jobs(self):
        @self.app.task(name="fail", shared=False)
        def fail(how):
            raise {"error": LookupError, "ignore": Ignore, "reject": Reject}[how]

        for how in ("error", "ignore", "reject"):
            fail.delay(how)
        fail.apply_async(["reject"], expires=datetime.now(UTC) + timedelta(seconds=0.2), countdown=0.3)
        self.app.send_task("unknown")
        for headers in ({"task": "fail", "id": "1"}, {}):  # protocols 2 and 1
            self.publish("{", content_type="application/json", content_encoding="utf-8", headers=headers)
        with start_worker(self.app, perform_ping_check=False):
            self.wait_until_settled()
        errors = [job.error.partition(":")[0] for job in self.jobs.dead()]
        self.assertEqual(errors, ["it was rejected", "rejected by its consumer", *["a worker could not decode it"] * 2])

    def test_group_in_a_decorator_is_the_default(self):
        @self.app.task(name="decorated", job_group="ann", shared=False)
        def decorated():
            pass

        decorated.delay()
        decorated.apply_async(job_group="bob")
        decorated.apply_async(job_group="")
        self.consume()
        self.assertCountEqual([self.receive().job.group for _ in range(3)], ["ann", "bob", ""])

    def test_higher_priorities_come_first(self):
        for priority in (0, 255, 3):
            self.publish(priority, priority=priority)
        self.consume(no_ack=True)
        self.assertEqual([self.receive().payload for _ in range(3)], [255, 3, 0])

    def test_eta_task_waits_in_the_queue(self):
        tomorrow = datetime.now(UTC) + timedelta(days=1)
        for eta in (tomorrow, tomorrow.replace(tzinfo=None)):
            self.app.send_task("later", eta=eta)
        self.app.send_task("soon", countdown=0.05)
        self.consume()
        self.assertEqual(self.receive().headers["task"], "soon")
        self.assertEqual(self.jobs.stats().delayed, 2)
        self.assertEqual(self.app.control.purge(), 2)

    def test_task_is_sent_only_if_its_transaction_commits(self):
        bound = Queue(self.name, Exchange(self.name, "topic"), "a.b")
        bound(self.connection.default_channel).declare()

        def send(t, name):
            t.put("order", name)
            self.app.send_task(name)
            self.app.send_task(name, queue=bound)
            if name == "aborted":
                with flotta.outside_transaction():
                    self.app.send_task("outside")
                raise LookupError

        async def send_in_asyncio(name):
            async def run(t):
                send(t, name)

            async with flotta.AsyncClient(URL, timeout_ms=30_000) as client:
                await client.transact(run)

        self.assertRaises(LookupError, self.client.transact, lambda t: send(t, "aborted"))
        self.assertRaises(LookupError, asyncio.run, send_in_asyncio("aborted"))
        self.client.transact(lambda t: send(t, "committed"))
        asyncio.run(send_in_asyncio("committed"))
        names = [json.loads(job.body)["headers"]["task"] for job in self.jobs.peek()]
        self.assertCountEqual(names, ["outside"] * 2 + ["committed"] * 4)

    def test_canvas_joins_a_transaction(self):
        self.app.conf.result_backend = f"{URL}/results?timeout_ms=30000"

        @self.app.task(name="total", shared=False)
        def total(numbers):
            return sum(numbers)

        def send(_, fails):
            result = chord([total.s([1]), total.s([2])])(total.s())
            if fails:
                raise LookupError
            return result

        self.assertRaises(LookupError, self.client.transact, lambda t: send(t, True))
        result = self.client.transact(lambda t: send(t, False))
        self.assertEqual(self.jobs.stats().ready, 2)
        with start_worker(self.app, perform_ping_check=False):
            self.assertEqual(result.get(timeout=60), 3)

    def test_retry_and_replacement_outlive_the_transaction_that_they_abort(self):
        self.app.conf.result_backend = f"{URL}/results?timeout_ms=30000"

        @self.app.task(name="total", shared=False)
        def total(numbers):
            return sum(numbers)

        @self.app.task(name="detour", bind=True, shared=False)
        def detour(task):
            if not task.request.retries:
                self.client.transact(lambda _: task.retry(countdown=0))
            self.client.transact(lambda _: task.replace(chord([total.s([1]), total.s([2])], total.s())))

        with start_worker(self.app, perform_ping_check=False):
            self.assertEqual(detour.delay().get(timeout=60), 3)

    def test_calls_that_cannot_join_a_transaction_are_refused(self):
        self.app.conf.result_backend = f"{URL}/results?timeout_ms=30000"
        self.consume(Broadcast(self.name))
        for call, text in (
            (lambda _: self.publish(1, exchange=self.name), "broadcast"),
            (lambda _: self.app.control.purge(), "purging"),
            (lambda _: self.app.send_task("index").get(), "waiting for a result"),
            (lambda _: self.app.AsyncResult("id").forget(), "deleting a result"),
        ):
            self.assertRaisesRegex(flotta.InvalidArgumentError, text, self.client.transact, call)
        self.enterContext(mock.patch.object(outside_calls, "_is_same_cluster", return_value=False))
        with self.assertRaisesRegex(flotta.InvalidArgumentError, "another cluster"):
            self.client.transact(lambda _: self.publish(1))
        self.assertEqual(self.jobs.stats().ready, 0)

    def test_cancel_keeps_delivered_messages_and_close_returns_the_rest(self):
        self.publish(1, 2, 3)
        consumer = self.consume(prefetch_count=2)
        first, _ = self.receive(), self.receive()
        consumer.cancel()
        wait_until(lambda: self.jobs.stats().running == 2)
        first.ack()
        self.connection.close()
        self.assertEqual([job.attempts for job in self.jobs.peek()], [0, 0])
        self.assertEqual(self.jobs.stats().consumers, 0)

    def test_prefetch_count_is_shared_by_queues(self):
        self.publish(1)
        self.publish(2, routing_key="second")
        self.consume(Queue(self.name), Queue("second"), prefetch_count=1)
        queues = [self.jobs, self.client.queue("second", table="broker")]
        wait_until(lambda: sum(queue.stats().running for queue in queues) == 2)
        first = self.receive()
        self.assertRaises(TimeoutError, self.connection.drain_events, timeout=0)
        wait_until(lambda: sum(queue.stats().ready for queue in queues) == 1)
        first.ack()
        self.assertEqual({first.payload, self.receive().payload}, {1, 2})

    def test_bad_messages_become_dead_letters(self):
        self.client.queue(self.name, table="broker", attempts_max=1).put_many([b"\xff", b"[]"])
        with_more_attempts = self.jobs.put(b"{}")
        self.connect(attempts_max=2).Producer().publish("requeued", routing_key=self.name)
        self.publish("rejected")
        queue = Queue(self.name, channel=self.connection.default_channel)
        for redelivered in (False, True):
            message = queue.get()
            self.assertEqual((message.payload, message.delivery_info["redelivered"]), ("requeued", redelivered))
            message.requeue()
        queue.get().reject()
        self.assertIsNone(queue.get())
        self.assertEqual(len(self.jobs.dead()), 4)
        self.assertIn("not a kombu message", self.jobs.get(with_more_attempts).error)

    def test_message_that_crashes_its_consumers_dies_alone(self):
        for body in ("poison", "prefetched"):
            self.connect(attempts_max=2).Producer().publish(body, routing_key=self.name)
        for count in (2, 1):
            with self.assertRaises(LookupError), self.connect() as self.connection:
                self.consume(prefetch_count=2)
                self.assertEqual([self.receive().payload for _ in range(count)], ["poison", "prefetched"][:count])
                raise LookupError
        queue = Queue(self.name, channel=self.connect().default_channel)
        self.assertEqual(queue.get(no_ack=True).payload, "prefetched")
        self.assertIsNone(queue.get())
        self.assertEqual(len(self.jobs.dead()), 1)

    def test_broadcast_headers_keep_their_types(self):
        self.consume(Broadcast(self.name))
        headers = {"sent": datetime.now(UTC), "signature": b"\xff"}
        self.publish(1, exchange=self.name, headers=headers)
        self.assertEqual(self.receive().headers, headers)

    def test_any_name_works(self):
        names = ["a/{b}", " é\n", "x" * 2_000, "x" * 2_001]
        self.consume(*(Queue(name, Exchange(name), name) for name in names))
        for name in names:
            self.publish(name, exchange=name, routing_key=name)
            self.assertEqual(self.receive().payload, name)

    def test_task_without_a_bound_queue_is_refused(self):
        queue = Queue(self.name, Exchange(self.name, "topic"), "a.*", channel=self.connection.default_channel)
        queue.declare()
        options = {"exchange": self.name, "routing_key": "a.b", "headers": {"task": "t"}}
        self.publish(1, **options)
        self.assertEqual(queue.queue_declare(passive=True).message_count, 1)
        queue.delete()
        with self.assertRaisesRegex(flotta.InvalidArgumentError, "no queue is bound"):
            self.publish(2, **options)

    def test_temporary_queues_get_each_message_once_and_store_nothing(self):
        topic, table = Exchange("news", "topic"), self.client.table("broker-exchanges")

        def subscribe(name, **options):
            bindings = [binding(topic, "a.*"), binding(topic, "*.b")]
            self.consume(Broadcast("all"), Queue(name, bindings, durable=False, auto_delete=True, **options))

        def permanent_rows():
            return [row for row in table.scan() if not row.expire_time_ms]

        subscribe("first", exclusive=True)
        rows = permanent_rows()
        subscribe(f"second.{uuid.uuid4()}")
        for key in ("a.b", "a.b", "c.c", "c.b"):
            self.publish(key, exchange="news", routing_key=key)
        self.publish("all", exchange="all")
        self.assertCountEqual([self.receive().payload for _ in range(8)], ["a.b", "a.b", "c.b", "all"] * 2)
        self.assertRaises(TimeoutError, self.connection.drain_events, timeout=0)
        self.assertEqual(permanent_rows(), rows)

    def test_named_auto_delete_queue_is_stored_and_shared(self):
        queue = Queue(self.name, Exchange(self.name, "topic"), "a.#", durable=False, auto_delete=True)
        self.publish(1, 2, exchange=self.name, routing_key="a.b", declare=[queue])
        first, second = (queue(self.connect().default_channel) for _ in range(2))
        for bound in (first, second):
            bound.declare()
        self.assertEqual([first.get().payload, second.get().payload, first.get()], [1, 2, None])

    def test_topic_wildcards_are_as_documented(self):
        queue = Queue(self.name, Exchange(self.name, "topic"), "a.#", channel=self.connection.default_channel)
        queue.declare()
        for key in ("a", "a.b", "a.b.c"):
            self.publish(key, exchange=self.name, routing_key=key)
        self.assertEqual([queue.get().payload, queue.get().payload, queue.get()], ["a.b", "a.b.c", None])

    def test_events_keep_their_order_and_are_flushed_on_close(self):
        self.consume(self.app.events.Receiver(self.connection).queue)
        with self.connect() as connection:
            dispatcher = self.app.events.Dispatcher(connection, buffer_while_offline=False)
            for number in range(300):
                dispatcher.send(f"task-{number % 3}", number=number)
        self.assertEqual([self.receive().payload["number"] for _ in range(300)], list(range(300)))

    def test_forked_child_leaves_its_parents_messages_alone(self):
        self.publish(1)
        self.consume()
        self.receive()
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # about forking with threads
            child = os.fork()
        if not child:
            try:
                self.connection.close()
                self.publish(2)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        self.assertEqual(self.receive().payload, 2)
        self.assertEqual(self.jobs.stats().running, 2)

    def test_reports_hide_the_token(self):
        gateways = ",".join([URL.removeprefix("flotta://")] * 2)
        self.app.conf.broker_url = f"flotta://s3cret%2F@{gateways}/broker"
        connection = self.app.connection().clone()
        stats = connection.info() | {"password": None}  # as `inspect stats` does
        self.assertNotIn("s3cret", f"{connection} {stats} {self.app.bugreport()}")
        self.assertEqual(connection.as_uri(include_password=True), f"flotta://:s3cret%2F@{gateways}/broker")

    def test_declaration_counts_only_when_its_length_is_read(self):
        self.publish(1, 2, 3)
        channel = self.connection.default_channel
        with mock.patch.object(flotta.Queue, "stats") as stats:
            self.assertTrue(Queue("", channel=channel).queue_declare().queue)
            self.publish(4, declare=[Queue(self.name)])
        stats.assert_not_called()
        declared = channel.queue_declare(self.name, durable=True, auto_delete=False)
        self.assertEqual(declared.message_count, 4)
        self.assertEqual(declared, (self.name, 4, 0))

    def test_prefixes_keep_applications_apart(self):
        sites = {
            "plain": self.connect(global_keyprefix=""),
            "redis": self.connect(global_keyprefix="redis:"),
            "sqs": self.connect(queue_name_prefix="sqs-"),
        }
        received = {site: [] for site in sites}
        for site, connection in sites.items():
            queues = [Queue(self.name, Exchange(self.name), "key"), Broadcast(f"{self.name}-all")]
            connection.Consumer(queues, on_message=received[site].append, no_ack=True).consume()
        for site, connection in sites.items():
            producer = connection.Producer()
            producer.publish(f"{site} direct", routing_key=self.name)
            producer.publish(f"{site} routed", exchange=self.name, routing_key="key")
            producer.publish(f"{site} broadcast", exchange=f"{self.name}-all")
        for site, connection in sites.items():
            while len(received[site]) < 3:
                connection.drain_events(timeout=30)
            payloads = [message.payload for message in received[site]]
            self.assertCountEqual(payloads, [f"{site} direct", f"{site} routed", f"{site} broadcast"])

    def test_tasks_without_the_prefix_are_reported_and_can_be_moved(self):
        self.app.send_task("first", job_group="ann")
        self.app.send_task("second", job_group="ann")
        self.app.send_task("urgent", priority=5)
        self.app.send_task("later", countdown=3600)
        self.connection = self.connect(global_keyprefix="shop:")
        with mock.patch.object(logging.getLogger("flotta.contrib.kombu"), "warning") as warning:
            self.assertIsNone(self.connection.default_channel.basic_get(self.name))
        program, *words = shlex.split(warning.call_args.args[-1])
        command = [Path(sys.executable).with_name(program), *words, "--json", "--gateway", URL.partition("://")[2]]
        self.jobs.schedule("leap-day", "0 0 29 2 *", b"")
        result = subprocess.run(command, capture_output=True, timeout=60, check=True)
        self.assertEqual(result.stdout, b'{"moved": 3, "left": 1}\n')
        self.assertIn(b"the queue keeps its 1 schedule", result.stderr)
        self.consume(no_ack=True)
        self.assertEqual([self.receive().headers["task"] for _ in range(3)], ["urgent", "first", "second"])

    def test_message_ttl_counts_from_when_a_message_is_ready(self):
        now = datetime.now(UTC)
        self.publish("stale")
        self.publish("due later", headers={"eta": (now + timedelta(days=1)).isoformat()})
        for job in self.jobs.peek(state="delayed"):  # as if its delay had passed
            self.jobs.put(job.body)
            self.jobs.cancel(job.id)
        queue = Queue(self.name, message_ttl=3_600, channel=self.connection.default_channel)
        queue.declare()
        with mock.patch("flotta.contrib.kombu.time", wraps=time) as clock:
            clock.time.return_value = (now + timedelta(days=1)).timestamp()
            self.assertEqual(queue.get(no_ack=True).payload, "due later")
        self.publish("fresh")
        self.assertEqual([queue.get(no_ack=True).payload, queue.get()], ["fresh", None])
        self.wait_until_settled()
        self.assertEqual(self.jobs.dead(), [])

    def test_queue_arguments_without_effect_are_refused(self):
        delay_queue = {"message_ttl": 5, "queue_arguments": {"x-dead-letter-exchange": "tasks"}}
        for options, text in (
            ({"max_length": 5}, "max_length is"),
            ({"queue_arguments": {"x-max-length-bytes": 5}}, "max_length_bytes"),
            ({"expires": 60}, "expires .* message_ttl"),
            ({"message_ttl": 0}, "above 0"),
            (delay_queue, "countdown"),
        ):
            for queue in (Queue(self.name, **options), Queue(self.name, Exchange(self.name), **options)):
                with self.assertRaisesRegex(flotta.InvalidArgumentError, text):
                    self.connect().Producer().publish(1, routing_key=self.name, declare=[queue])
                self.assertRaisesRegex(flotta.InvalidArgumentError, text, self.consume, queue)
        self.assertEqual(self.jobs.stats().ready, 0)

    def test_celerys_own_queues_keep_their_arguments(self):
        self.app.conf.update(result_backend="rpc://", control_queue_durable=True, control_queue_exclusive=False)
        events = self.app.events.Receiver(self.connection).queue
        self.consume(events, self.app.control.mailbox.get_queue("worker"), self.app.control.mailbox.reply_queue)

        @self.app.task(name="answer", shared=False)
        def answer():
            return 7

        with start_worker(self.app, perform_ping_check=False):
            self.assertEqual(answer.delay().get(timeout=60), 7)

    def test_options_of_other_brokers_warn(self):
        options = {
            "queue_order_strategy": "priority",
            "ack_emulation": False,
            "deadletter_queue": "lost",
        }
        for name, value in options.items():
            with self.assertWarnsRegex(UserWarning, f"ignores {name} in broker_transport_options: "):
                self.assertIsNone(self.connect(**{name: value}).default_channel.basic_get(self.name))

    def test_bad_settings_are_named(self):
        for connection, text in (
            (self.connect(URL), "must name a table"),
            (self.connect(f"{BROKER};{BROKER}"), "one URL"),
            (self.connect().clone(ssl=True), "flottas://"),
            (self.connect(lease_ms=1), "lease_ms"),
            (self.connect(attempts_max=0), "attempts_max"),
            (self.connect(global_keyprefix=7), "global_keyprefix"),
            (self.connect(priority_steps=[0, 9]), "priority_steps .* opposite of Redis"),
            (self.connect(fanout_prefix="site"), "fanout_prefix .* global_keyprefix"),
        ):
            with self.assertRaisesRegex(flotta.InvalidArgumentError, text):
                connection.default_channel.basic_get(self.name)
        with self.assertWarnsRegex(UserWarning, "ignores visibility_timeout"):
            self.connect(visibility_timeout=60).connect()


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    unittest.main()
