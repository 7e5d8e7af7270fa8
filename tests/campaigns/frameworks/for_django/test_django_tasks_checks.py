"""Django's tasks, with the settings and command of docs/how-to/frameworks/django-cache.md: test_django_tasks_checks.py
URL. Needs Django 6."""

import asyncio
import json
import multiprocessing
import os
import signal
import sys
import tempfile
import unittest
import warnings
from datetime import timedelta
from io import StringIO
from pathlib import Path
from unittest import mock

import django
import flotta
import pages
from django.conf import settings
from django.core.management import CommandError, call_command, execute_from_command_line
from django.tasks import default_task_backend as backend
from django.tasks import signals, task
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskException, TaskResultDoesNotExist
from django.test import override_settings
from django.utils import timezone
from flotta import FlottaError, Job, LeaseLostError, PayloadTooLargeError, RateLimitedError
from flotta._core.queues import queue_spec
from flotta._workers.supervisor.feeds import QueueFeed
from flotta.contrib.django_tasks import TaskBackend, TaskSchedule, with_group, worker
from flotta.contrib.django_tasks.backend import record_key
from flotta.contrib.django_tasks.management.commands.flotta_worker import Command
from flotta_cluster.queue_rows import QueueKeys

from tests.harness.client.observing import traced
from tests.harness.waiting import wait_until

URL = sys.argv.pop(1)
GUIDE = "how-to/frameworks/django-cache.md#run-djangos-background-tasks"
SHORT_LEASE_MS = 1_500


def configured(**options):
    return override_settings(TASKS={"default": {**settings.TASKS["default"], "OPTIONS": options}})


def burst(*words):
    call_command("flotta_worker", "--burst", *words, stdout=StringIO())


def status(result):
    result.refresh()
    return result.status


def job_id(result):
    return result.id.partition(":")[0]


class Checks(unittest.TestCase):
    def setUp(self):
        self.file = Path(self.enterContext(tempfile.TemporaryDirectory()), "file")
        self.addCleanup(backend.shared.run, lambda table: table.delete_range(everything=True))

    def start_worker(self, *words, **options):
        command = [*pages.blocks(GUIDE, "sh", URL).split()[1:], *words]
        process = multiprocessing.get_context("fork").Process(target=execute_from_command_line, args=[command])
        with configured(**options), warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            process.start()
        self.addCleanup(process.join)
        self.addCleanup(process.kill)
        return process

    def wait_for_attempt(self, number):
        wait_until(Path(f"{self.file}-started-{number}").exists)

    def exit_code(self, process):
        process.join(60)
        return process.exitcode

    def test_run_links_to_its_enqueue_and_shows_a_failure(self):
        with traced() as spans:
            tasks.echo.enqueue()
            tasks.misbehave.enqueue("raise")
            with self.assertLogs(level="ERROR"):
                burst()
        sends = [span.context.span_id for span in spans if span.name == "send default"]
        runs = {span.links[0].context.span_id: span for span in spans if span.name == "process default"}
        self.assertEqual([runs[sent].attributes.get("error.type") for sent in sends], [None, "ZeroDivisionError"])

    def test_scheduled_task(self):
        queue = backend.queue("default")
        exec(pages.blocks(GUIDE, "py", URL), {"send_digest": tasks.echo})
        self.assertEqual([(info.name, info.zone) for info in queue.schedules()], [("digest", settings.TIME_ZONE)])
        self.assertFalse(backend.schedule("digest", "0 9 * * *", tasks.echo, ["all"]))
        for invalid in (tasks.echo.func, tasks.echo.using(run_after=timezone.now())):
            self.assertRaises(InvalidTask, backend.schedule, "digest", "0 9 * * *", invalid)
        backend.schedule("digest", "* * * * * *", tasks.echo.using(priority=3), ["all"], {"short": True})
        wait_until(queue.peek)
        self.assertTrue(queue.unschedule("digest"))
        job = queue.peek()[-1]
        burst()
        result = backend.get_result(f"{job.id}:default")
        self.assertEqual((result.return_value, job.priority), ([["all"], {"short": True}], 3))
        self.assertEqual(result.enqueued_at.microsecond, 0)
        self.assertLessEqual(result.enqueued_at.timestamp() * 1000, job.enqueued_ms)

    def test_schedule_follows_its_task_to_another_queue(self):
        def listed():
            return [(queue, info.name) for queue in ("default", "mail") for info in backend.queue(queue).schedules()]

        in_mail = tasks.echo.using(queue_name="mail")
        backend.queue("mail").schedule("foreign", "@yearly", "no task")
        for queues in (["default", "mail"], []):
            with override_settings(TASKS={"default": {**settings.TASKS["default"], "QUEUES": queues}}):
                backend.schedule("digest", "@yearly", tasks.echo)
                with mock.patch.object(tasks, "echo", in_mail):  # as if its decorator had changed
                    self.assertTrue(backend.schedule("digest", "@yearly", in_mail))
                self.assertEqual(listed(), [("mail", "digest"), ("mail", "foreign")])
                with self.assertRaisesRegex(flotta.InvalidArgumentError, r"queue\('mail'\).unschedule\('digest'\)"):
                    backend.schedule("digest", "@yearly", tasks.echo, ["other"])
                self.assertEqual(len(listed()), 2)
                wanted = [TaskSchedule("sync", "@yearly", tasks.echo, overlap=False)]
                self.assertEqual([backend.set_schedules(wanted) for _ in range(2)], [True, False])
                self.assertEqual(listed(), [("default", "sync"), ("mail", "foreign")])
                self.assertFalse(backend.queue("default").schedules()[0].overlap)
                self.assertTrue(backend.set_schedules([]))

    def test_one_call_can_be_scheduled_in_several_queues_under_several_names(self):
        queues = ["mail", "default", "images"]
        self.enterContext(override_settings(TASKS={"default": {**settings.TASKS["default"], "QUEUES": queues}}))
        for name in queues:
            backend.schedule(f"pulse-{name}", "@yearly", tasks.echo.using(queue_name=name))
        with self.assertRaisesRegex(flotta.InvalidArgumentError, "both would tick"):
            backend.schedule("pulse-mail", "@yearly", tasks.echo.using(queue_name="images"))
        self.assertEqual([len(backend.queue(name).schedules()) for name in queues], [1, 1, 1])

    def test_enqueue_joins_the_running_transaction(self):
        def enqueue_and_fail(_):
            tasks.echo.enqueue("aborted")
            raise LookupError

        with flotta.Client(URL, timeout_ms=30_000) as client:
            self.assertRaises(LookupError, client.transact, enqueue_and_fail)
            result = client.transact(lambda _: tasks.echo.enqueue("committed"))
            with self.assertRaisesRegex(flotta.InvalidArgumentError, "scheduling a task cannot be part"):
                client.transact(lambda _: backend.set_schedules([]))
        self.assertEqual([f"{job.id}:default" for job in backend.queue("default").peek()], [result.id])

    def test_result_and_signals(self):
        seen = []

        def record(sender, task_result, **_):
            seen.append((sender, task_result.status, backend.get_result(task_result.id) == task_result))

        for event in (signals.task_enqueued, signals.task_started, signals.task_finished):
            event.connect(record)
            self.addCleanup(event.disconnect, record)
        result = tasks.echo.using(priority=3.0).enqueue((1, 2**70), b"a", text="é\ud800")
        burst()
        self.assertEqual(seen, [(TaskBackend, name, True) for name in ("READY", "RUNNING", "SUCCESSFUL")])
        result = tasks.echo.get_result(result.id)
        self.assertEqual(result.return_value, [[[1, 2**70], "a"], {"text": "é\ud800"}])
        self.assertEqual((result.attempts, result.task.priority, result.errors), (1, 3, []))
        self.assertTrue(result.enqueued_at < result.started_at == result.last_attempted_at < result.finished_at)
        self.assertIsNone(backend.queue("default").get(job_id(result)))

    def test_group_runs_in_order_and_waits_for_a_retry(self):
        self.enterContext(configured(RETRIES=1))
        self.enterContext(mock.patch.object(queue_spec, "BACKOFF_MS", 0))
        first = with_group(tasks.fail_at_first, "ann").enqueue(1)
        second = with_group(tasks.echo, "ann").using(queue_name="default").enqueue()
        self.assertEqual((backend.queue("default").get(job_id(second)).state, status(second)), ("blocked", "READY"))
        self.assertEqual(backend.get_result(second.id), second)
        with self.assertLogs(worker.logger):
            burst("--threads=2")
        self.assertEqual((status(first), first.attempts, status(second)), ("SUCCESSFUL", 2, "SUCCESSFUL"))
        self.assertLess(first.finished_at, second.started_at)

    def test_invalid_groups_are_refused(self):
        for group in ("", "g" * 256, 7):
            self.assertRaisesRegex(InvalidTask, "1 to 255 bytes", with_group, tasks.echo, group)
        self.assertRaisesRegex(InvalidTask, "priority", with_group, tasks.echo.using(priority=1), "ann")
        self.assertRaisesRegex(InvalidTask, "priority", with_group(tasks.echo, "ann").using, priority=1)
        self.assertRaisesRegex(InvalidTask, "group", backend.schedule, "s", "0 9 * * *", with_group(tasks.echo, "ann"))

    def test_failing_receiver_does_not_fail_the_task(self):
        def fail(**_):
            raise OSError

        signals.task_started.connect(fail)
        self.addCleanup(signals.task_started.disconnect, fail)
        result = tasks.echo.enqueue()
        with self.assertLogs("django.dispatch"):
            burst()
        self.assertEqual(status(result), "SUCCESSFUL")

    def test_failures_are_stored_and_logged(self):
        expected = {"raise": ZeroDivisionError, "exit": SystemExit, "object": TypeError, "large": ValueError}
        results = [tasks.misbehave.enqueue(how) for how in expected]
        with self.assertLogs("django.tasks", "ERROR") as logs:
            burst()
        for result, error, log in zip(results, expected.values(), logs.records, strict=True):
            self.assertEqual((status(result), result.attempts), ("FAILED", 1))
            self.assertEqual([result.errors[0].exception_class, log.exc_info[0]], [error, error])

    def test_failed_tasks_are_retried_if_configured(self):
        self.enterContext(configured(RETRIES=2, ATTEMPTS_MAX=1))
        self.enterContext(mock.patch.object(queue_spec, "BACKOFF_MS", 0))
        recovers, fails = tasks.fail_at_first.enqueue(2), tasks.fail_at_first.enqueue(3)
        with self.assertLogs(worker.logger), self.assertLogs("django.tasks", "ERROR") as logs:
            burst()
        self.assertEqual((status(recovers), recovers.return_value, len(recovers.errors)), ("SUCCESSFUL", 3, 2))
        self.assertEqual((status(fails), len(logs.records)), ("FAILED", 1))
        self.assertEqual([error.traceback.split()[-1] for error in fails.errors], ["1", "2", "3"])

    def test_deliveries_that_did_not_run_the_task_spend_no_retries(self):
        self.enterContext(configured(RETRIES=1))
        self.enterContext(mock.patch.object(queue_spec, "BACKOFF_MS", 0))
        result = tasks.fail_at_first.enqueue(1)
        with backend.queue("default").consume() as consumer:
            consumer.take()[0].retry(error="cannot import the task")
        with self.assertLogs(worker.logger):
            burst()
        self.assertEqual((status(result), result.attempts), ("SUCCESSFUL", 2))

    def test_retries_are_counted_also_if_results_expire_at_once(self):
        self.enterContext(configured(RETRIES=1, RESULT_TTL_MS=1))
        self.enterContext(mock.patch.object(queue_spec, "BACKOFF_MS", 0))
        tasks.fail_at_first.enqueue(9)
        with self.assertLogs(worker.logger) as retries, self.assertLogs("django.tasks", "ERROR"):
            burst()
        self.assertEqual([record.levelname for record in retries.records], ["WARNING", "ERROR"])

    def test_task_does_not_start_without_its_lease(self):
        result = tasks.fail_at_first.enqueue(0)
        job = self.enterContext(backend.queue("default").consume()).take()[0]
        with mock.patch.object(Job, "is_held", False):
            worker.TaskWorker(backend).run("default", job)
        self.assertEqual(status(result), "READY")

    def test_exit_of_a_signal_handler_leaves_no_result(self):
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, lambda *_: sys.exit(0)))
        result = tasks.raise_signal.enqueue(int(signal.SIGUSR1))
        job = self.enterContext(backend.queue("default").consume()).take()[0]
        self.assertRaises(SystemExit, worker.TaskWorker(backend).run, "default", job)
        job.release()
        self.assertEqual(status(result), "READY")

    def test_result_above_the_value_limit_does_not_repeat_the_task(self):
        result, table = tasks.echo.enqueue(), type(backend.shared.table)
        outcomes = [mock.DEFAULT, PayloadTooLargeError("the value is too large")]
        transact = mock.Mock(wraps=backend.shared.table.transact, side_effect=outcomes)
        with mock.patch.object(table, "transact", transact), self.assertLogs(worker.logger):
            burst()
        self.assertEqual((status(result), result.attempts), ("FAILED", 1))

    def test_priorities_delays_and_queue_selection(self):
        now = timezone.now()
        low, high = (tasks.echo.using(priority=priority).enqueue() for priority in (-100, 100))
        past, later = (tasks.echo.using(run_after=now + timedelta(days=days)).enqueue() for days in (-1, 1))
        mail = tasks.echo.using(queue_name="mail").enqueue()
        burst("default")
        self.assertEqual([*map(status, (high, past, low, later, mail))], ["SUCCESSFUL"] * 3 + ["READY"] * 2)
        self.assertTrue(high.started_at < past.started_at < low.started_at)
        self.assertEqual(backend.get_result(later.id), later)

    def test_naive_times_without_time_zones(self):
        with override_settings(USE_TZ=False):
            result = tasks.echo.using(run_after=timezone.now() + timedelta(minutes=30)).enqueue()
            burst()
            self.assertEqual(backend.get_result(result.id), result)

    def test_connections_are_closed_between_sync_and_async_tasks(self):
        results = [tasks.query.enqueue() for _ in "ab"] + [asyncio.run(tasks.query_async.aenqueue()) for _ in "ab"]
        burst()
        values = [asyncio.run(backend.aget_result(result.id)).return_value for result in results]
        self.assertEqual(values, [False] * 2 + [[1, "RUNNING", False]] * 2)

    def test_expired_cancelled_and_malformed_ids_do_not_exist(self):
        with configured(RESULT_TTL_MS=1):
            expired, cancelled = tasks.echo.enqueue(), tasks.echo.enqueue()
            self.assertTrue(backend.queue("default").cancel(job_id(cancelled)))
            self.assertEqual(status(expired), "READY")
            burst()
        wait_until(lambda: not backend.shared.table.get(record_key("default", job_id(expired))))
        for result_id in (expired.id, cancelled.id, "", 7, *(f"{'0' * 32}:{name}" for name in "}\ud800x")):
            self.assertRaises(TaskResultDoesNotExist, backend.get_result, result_id)

    def test_bad_calls_enqueue_nothing(self):
        self.assertRaises(TypeError, tasks.echo.enqueue, object())
        self.assertRaises(FlottaError, tasks.echo.enqueue, "x" * (8 << 20))
        self.assertRaisesRegex(
            FlottaError, "delay", tasks.echo.using(run_after=timezone.now() + timedelta(10**6)).enqueue
        )
        self.assertRaisesRegex(InvalidTask, "not a task", task(tasks.undecorated).enqueue)
        self.assertEqual(backend.queue("default").purge(), 0)

    def test_bad_settings_and_arguments(self):
        params = settings.TASKS["default"]
        self.assertRaisesRegex(InvalidTaskBackend, "LOCATION", TaskBackend, "a", {})
        for name in ("LEASE_MS", "ATTEMPTS_MAX", "RESULT_TTL_MS"):
            self.assertRaisesRegex(InvalidTaskBackend, name, TaskBackend, "a", {**params, "OPTIONS": {name: 0}})
        for word, message in (("post", "not in QUEUES"), ("--threads=0", "1 to 256"), ("--backend=b", "BACKEND")):
            self.assertRaisesRegex(CommandError, message, burst, word)
        for text, message in (
            ("soon", "not a duration"),
            ("50", "needs a unit"),
            ("0s", "greater than 0"),
            ("50s", "needs --processes"),
        ):
            self.assertRaisesRegex(CommandError, message, burst, f"--stop-timeout={text}")
        parser = Command().create_parser("manage.py", "flotta_worker")
        for text in ("2m", "120s"):
            self.assertEqual(parser.parse_args(["--stop-timeout", text]).stop_timeout, 120)
        with override_settings(TASKS={"default": {**params, "QUEUES": []}}):
            self.assertRaisesRegex(CommandError, "name the queues", burst)
            self.assertEqual(len(tasks.echo.using(queue_name="q" * 30).enqueue().id), 63)
            for name in ("q" * 31, "{q}"):
                self.assertRaises(InvalidTask, tasks.echo.using, queue_name=name)
        with override_settings(TASKS={"default": {**params, "LOCATION": f"{URL}/default?timeout_ms=30000"}}):
            self.assertRaisesRegex(CommandError, "tags", burst)

    def test_jobs_that_cannot_run_are_dead_until_redriven(self):
        self.enterContext(configured(ATTEMPTS_MAX=1))
        queue, missing = backend.queue("default"), tasks.query.enqueue()
        call = json.loads(queue.get(job_id(missing)).body)
        queue.put(json.dumps(call | {"task": "django_sample_tasks.undecorated", "args": [str(self.file)]}))
        queue.put(b"\xff")
        healthy = tasks.echo.enqueue()
        with mock.patch.dict(vars(tasks)), self.assertLogs("flotta"):
            del tasks.query
            burst()
        self.assertEqual((status(missing), status(healthy), len(queue.dead())), ("FAILED", "SUCCESSFUL", 3))
        self.assertIn("cannot import", missing.errors[0].traceback)
        self.assertFalse(self.file.exists())
        queue.redrive(job_id(missing))
        burst()
        self.assertEqual((status(missing), missing.errors), ("SUCCESSFUL", []))

    def test_refused_start_costs_no_attempt(self):
        self.enterContext(configured(ATTEMPTS_MAX=1))
        self.enterContext(mock.patch.object(worker, "BACKOFF_S", 0))
        result, starts = tasks.echo.enqueue(), [RateLimitedError("the disk is full"), {}]
        with mock.patch.object(worker.TaskWorker, "_record_start", side_effect=starts), self.assertLogs(worker.logger):
            burst()
        self.assertEqual(status(result), "SUCCESSFUL")

    def test_refused_result_does_not_repeat_the_task(self):
        self.enterContext(mock.patch.object(worker, "BACKOFF_S", 0))
        result, table = tasks.echo.enqueue(), type(backend.shared.table)
        outcomes = [mock.DEFAULT, RateLimitedError("the disk is full"), mock.DEFAULT]
        transact = mock.Mock(wraps=backend.shared.table.transact, side_effect=outcomes)
        with mock.patch.object(table, "transact", transact), self.assertLogs(worker.logger):
            burst()
        self.assertEqual((status(result), result.attempts), ("SUCCESSFUL", 1))

    def test_child_processes_exit_and_can_be_terminated(self):
        result = tasks.run_children.enqueue()
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # about forking with threads
            burst()
        self.assertEqual((status(result), result.return_value), ("SUCCESSFUL", [0, -signal.SIGTERM]))

    def two_tasks_of_a_dead_worker(self):
        results = [tasks.wait_for_file.enqueue(str(self.file)) for _ in "ab"]
        self.held = self.enterContext(backend.queue("default").consume()).take(2)
        backend.shared.table.delete_range(QueueKeys("default").lease())
        return results

    def test_one_crash_does_not_stall_the_queue(self):
        self.two_tasks_of_a_dead_worker()
        result = tasks.echo.enqueue()
        self.start_worker("default", "--threads=3")
        wait_until(lambda: status(result) == "SUCCESSFUL")

    def test_tasks_that_may_kill_workers_do_not_run_together(self):
        with configured(ATTEMPTS_MAX=3):
            results = self.two_tasks_of_a_dead_worker()

        def postpone(feed, job, original=QueueFeed.postpone):
            original(feed, job)
            self.file.touch()

        with mock.patch.object(QueueFeed, "postpone", postpone):
            self.start_worker("default", "--threads=2")
        wait_until(lambda: [*map(status, results)] == ["SUCCESSFUL"] * 2)
        self.assertLess(min(result.finished_at for result in results), max(result.started_at for result in results))

    def test_sigterm_finishes_the_running_task_and_takes_no_other(self):
        running, waiting = tasks.wait_for_file.enqueue(str(self.file)), tasks.echo.enqueue()
        process = self.start_worker()
        self.wait_for_attempt(1)
        mail = tasks.echo.using(queue_name="mail").enqueue()
        wait_until(lambda: status(mail) == "SUCCESSFUL")
        process.terminate()
        wait_until(lambda: not list(backend.shared.table.scan(QueueKeys("mail").lease())))
        self.file.touch()
        self.assertEqual((self.exit_code(process), status(running), status(waiting)), (0, "SUCCESSFUL", "READY"))

    def test_second_signal_exits_at_once(self):
        tasks.wait_for_file.enqueue(str(self.file))
        process = self.start_worker()
        self.wait_for_attempt(1)
        wait_until(lambda: process.terminate() or process.exitcode is not None)
        self.assertEqual(process.exitcode, 1)

    def test_dropped_table_ends_the_worker(self):
        result, process = tasks.echo.enqueue(), self.start_worker("default")
        wait_until(lambda: status(result) == "SUCCESSFUL")
        backend.shared.client.drop_table("queues")
        self.assertEqual(self.exit_code(process), 1)
        self.assertRaises(TaskResultDoesNotExist, result.refresh)

    def test_task_that_kills_its_worker_fails(self):
        with configured(ATTEMPTS_MAX=2):
            result = tasks.kill_worker.enqueue()
        workers = [self.start_worker("default", LEASE_MS=SHORT_LEASE_MS) for _ in range(3)]
        wait_until(lambda: status(result) == "FAILED")
        self.assertIs(result.errors[0].exception_class, TaskException)
        wait_until(lambda: -signal.SIGKILL in [process.exitcode for process in workers])

    def test_child_processes_are_replaced(self):
        with configured(ATTEMPTS_MAX=1):
            fatal = tasks.kill_worker.enqueue()
        healthy = tasks.echo.enqueue()
        folder = self.file.parent
        (folder / "site_settings.py").write_text(f"TASKS = {settings.TASKS!r}")
        with mock.patch.dict(os.environ, DJANGO_SETTINGS_MODULE="site_settings"):
            arguments = [*sys.argv, URL]  # a child imports this file again
            with mock.patch.multiple(sys, path=[*sys.path, str(folder)], argv=arguments), self.assertLogs("flotta"):
                burst("--processes=1")
        self.assertEqual((status(fatal), status(healthy)), ("FAILED", "SUCCESSFUL"))
        self.assertIn("killed by signal 9", fatal.errors[0].traceback)

    def test_stale_worker_cannot_replace_the_result(self):
        result = tasks.wait_for_file.enqueue(str(self.file))
        stale = self.start_worker("default", LEASE_MS=SHORT_LEASE_MS)
        self.wait_for_attempt(1)
        os.kill(stale.pid, signal.SIGSTOP)
        successor = self.start_worker("default")
        self.wait_for_attempt(2)
        self.file.touch()
        wait_until(lambda: status(result) == "SUCCESSFUL")
        stale.terminate()
        os.kill(stale.pid, signal.SIGCONT)
        self.assertEqual(self.exit_code(stale), 0)
        self.assertRaises(
            LeaseLostError, worker.TaskWorker(backend)._record_start, record_key("default", job_id(result))
        )
        self.assertEqual((status(result), result.return_value, result.attempts), ("SUCCESSFUL", successor.pid, 2))


if __name__ == "__main__":
    documented = {"INSTALLED_APPS": []}
    exec(pages.blocks(GUIDE, "python", URL), {}, documented)
    documented["TASKS"]["default"]["LOCATION"] += "?timeout_ms=30000"  # a busy machine must not fail the test
    with tempfile.TemporaryDirectory() as folder:
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": Path(folder, "db")}
        settings.configure(DATABASES={"default": database}, **documented)
        django.setup()
        import django_sample_tasks as tasks

        unittest.main(warnings="error")
