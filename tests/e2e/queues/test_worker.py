"""`flotta worker` on a real server. The slow cases are in tests/campaigns/queues/test_worker_under_faults.py."""

import json
import os
import re
import shlex
import signal
import socket
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
import yaml
from flotta._sync.queues import queues
from flotta._workers.supervisor.main_loop import SAME_SIGNAL_S
from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.queues.queue_txns import marker_in

from scripts.free_ports import free_port
from tests.harness.cluster.dev_process import dev
from tests.harness.queues.worker_site import has_exited, worker_site
from tests.harness.waiting import wait_until


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("dev") / "data", "--shards", "1") as run:
        run.announced()
        yield run


@pytest.fixture
def site(server, tmp_path):
    with worker_site(server.endpoints()["gateway"], tmp_path) as site:
        yield site


def test_exit_in_a_subtask_and_a_broken_log_filter_affect_no_other_job(site):
    exiting = site.put("exit", "exiting", queue="tasks")
    for name in ("second", "third"):
        site.put("count", name, queue="tasks")
    site.put("pass")
    site.burst(WORKER_BROKEN_FILTER="1")
    assert site.dead("tasks") == {exiting: "SystemExit: 2"}
    assert (site.count("second"), site.count("third")) == (1, 1)
    assert (site.queue().peek(), site.dead()) == ([], {})
    assert site.log().count("RuntimeError: there is no request") == 4


def test_job_that_holds_the_gil_keeps_its_lease(site):
    site.put("gil", text="4")
    site.burst("--queue", "threads", WORKER_LEASE_MS="3000")
    assert site.count("job") == 1, site.log()


def test_time_limit_spends_no_attempt_of_another_job(site):
    neighbour = site.put("wait", "neighbour", "go")
    site.start()
    first_process = site.wait_for_pid("neighbour-1")
    hanging = site.put("hang", queue="limited")
    wait_until(lambda: site.dead("limited") == {hanging: "it ran longer than 1000 ms"})
    assert has_exited(first_process)
    wait_until(lambda: has_exited(site.wait_for_pid("subprocess")))
    wait_until(lambda: site.wait_for_pid("neighbour-1"), accept=lambda pid: pid != first_process)
    assert site.queue().get(neighbour).attempts == 1


def test_crash_is_blamed_only_on_the_job_that_repeats_it_alone(site):
    site.put("wait", "neighbour", "go")
    site.start()
    first_process = site.wait_for_pid("neighbour-1")
    crashing = site.put("crash")
    wait_until(lambda: site.dead() == {crashing: "its process exited with code 3"})
    extra_process = wait_until(lambda: site.wait_for_pid("neighbour-1"), accept=lambda pid: pid != first_process)
    assert site.wait_for_pid("job-1") not in (first_process, extra_process)


def test_killed_worker_leaves_no_process(site):
    site.put("wait", "neighbour", "go")
    worker = site.start()
    child = site.wait_for_pid("neighbour-1")
    site.put("hang")  # it holds the GIL, so its neighbour must have begun
    tree = [site.wait_for_pid("subprocess"), child]
    worker.kill()
    wait_until(lambda: all(map(has_exited, tree)), "the exit of a killed worker's processes")


def test_first_signal_lets_jobs_finish_and_second_stops_them(site):
    finishing = site.put("wait", "finishing", "go")
    endless = site.put("wait", "endless", "never")
    waiting = site.put("pass")
    worker = site.start("--queue", "threads")
    child = site.wait_for_pid("finishing-1")
    site.wait_for_pid("endless-1")
    assert site.queue().get(waiting).state == "ready"

    os.kill(child, signal.SIGTERM)  # systemd signals every process
    worker.terminate()
    wait_until(lambda: "stopping" in site.log())
    (site.folder / "go").touch()
    wait_until(lambda: site.queue().get(finishing) is None)
    assert site.queue().get(endless).state == "running"

    time.sleep(SAME_SIGNAL_S)
    worker.send_signal(signal.SIGINT)
    assert worker.wait(60) == 1
    assert has_exited(child)
    assert {job.id: job.attempts for job in site.queue().peek()} == {endless: 0, waiting: 0}


def test_process_is_recycled_while_its_long_job_continues(site):
    site.put("wait", "long", "third-1")
    site.put("pass", "second")
    site.put("pass", "third")
    site.burst("--queue", "threads", "--recycle-after", "2")
    assert site.wait_for_pid("long-1") == site.wait_for_pid("second-1") != site.wait_for_pid("third-1")
    assert (site.queue().peek(), site.dead()) == ([], {})


def test_burst_waits_for_a_rate_but_not_for_a_pause(site):
    for queue in ("threads", "tasks"):
        site.queue(queue).limit(rate="1/500ms")
        for _ in range(3):
            site.put("count", queue, queue=queue)
    paused = site.put("pass", queue="limited")
    site.queue("limited").pause()
    site.burst()
    assert (site.count("threads"), site.count("tasks")) == (3, 3)
    assert site.queue("limited").get(paused).state == "ready"
    assert site.log().count("queue 'limited' is paused") == 1


SCRIPT_LIKE_MODULE = """
import sys
assert not {"ssl", "threading", "socket"} & set(sys.modules), "too late for monkey-patching"
import atexit, enum, itertools, logging.config, multiprocessing, os, time
from concurrent.futures import ProcessPoolExecutor
from flotta import Client, hooks

def note(event):
    with open("events", "a") as file:
        print(os.getpid(), event, file=file)

def token(calls=itertools.count()):
    if next(calls) != 1:
        raise OSError("the vault is down")
    return ""

class Name(enum.StrEnum):
    REPORTS = "reports"

note("import")
assert multiprocessing.get_start_method(allow_none=True) is None
pool = ProcessPoolExecutor(1)
queue = Client(token=token, timeout_ms=60_000).queue(Name.REPORTS, table=os.environ["WORKER_TABLE"])
logging.getLogger("flotta.worker")
errors = {"class": "logging.FileHandler", "filename": "errors", "level": "ERROR"}
logging.config.dictConfig({"version": 1, "handlers": {"errors": errors}, "root": {"handlers": ["errors"]}})
hooks.on_start(lambda: note(pool.submit(str, "start").result()))
hooks.on_dead(lambda queue, job: note("dead"))
hooks.on_stop(lambda: note("stop"))
atexit.register(note, "exit")
queue.handler(run_ms_max=100)(lambda job: time.sleep(300))
"""


def test_only_runners_run_the_applications_code(site):
    (site.folder / "jobs.py").write_text(SCRIPT_LIKE_MODULE)
    job_id = site.put("", queue="reports")
    worker = site.start("--burst", module="jobs")
    assert worker.wait(90) == 0, site.log()
    pids, events = zip(*map(str.split, (site.folder / "events").read_text().splitlines()), strict=True)
    assert str(worker.pid) not in pids
    assert events == ("import", "start", "import", "start", "dead", "stop", "exit")
    errors = (site.folder / "errors").read_text()
    assert f"reports {job_id} attempt 1/1 dead" in errors
    assert "the vault is down" in errors


GENERATED_DEFAULT_MODULE = """
import dataclasses, os, uuid
from flotta import AsyncClient, Client, hooks

@dataclasses.dataclass
class Payment:
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)

def note(queue, job):
    with open(queue, "a") as file:
        print(job.value.id, file=file)

def fail(job):
    note(job.queue, job)
    raise LookupError

async def fail_in_task(job):
    fail(job)

hooks.on_dead(note)
for name, kind, handler in (("threads", Client, fail), ("tasks", AsyncClient, fail_in_task)):
    kind(timeout_ms=60_000).queue(name, Payment, table=os.environ["WORKER_TABLE"], backoff_ms=0).handler()(handler)
"""


def test_attempts_and_dead_hooks_see_one_generated_default(site):
    (site.folder / "jobs.py").write_text(GENERATED_DEFAULT_MODULE)
    attempts = {"threads": 2, "tasks": 1}
    for queue, count in attempts.items():
        site.queue(queue, count).put("{}")
    site.burst(module="jobs")
    for queue, count in attempts.items():
        (dead,) = site.queue(queue).dead()
        assert (site.folder / queue).read_text().split() == [json.loads(dead.body)["id"]] * (count + 1)


def test_dead_hooks_run_although_the_jobs_worker_has_died(site):
    def reported():
        return (site.folder / "dead").read_text().split()[::2]

    def list_due_hooks():
        rows = site.client.table(site.table).scan(QueueKeys("threads").dead())
        return [row for row in rows if marker_in(row).recovered]

    site.put("pass")
    abandoned = site.put("pass")
    consumer = site.queue().consume()
    jobs = consumer.take(2, timeout_ms=60_000)
    jobs[0].bury()  # by a program without hooks
    consumer.close(has_crashed=True)
    interrupted = site.put("bury")
    source = "import time, worker_jobs\nworker_jobs.hooks.on_dead(lambda queue, job: time.sleep(300))"
    (site.folder / "jobs.py").write_text(source)
    worker = site.start("--queue", "threads", module="jobs")
    wait_until(lambda: (site.folder / "dead").exists() and reported() == [interrupted])
    wait_until(lambda: len(list_due_hooks()) == 2)
    worker.kill()
    site.start("--queue", "threads", WORKER_LEASE_MS="1000")
    wait_until(lambda: not list_due_hooks())
    assert sorted(reported()) == sorted([abandoned, interrupted, interrupted])


def test_worker_records_its_dead_hooks_before_it_exits(site):
    site.put("bury")
    site.put("fail")
    site.burst("--queue", "threads")
    rows = site.client.table(site.table).scan(QueueKeys("threads").dead())
    assert [marker_in(row).recovered for row in rows] == [False, False]


def test_redrive_includes_a_job_whose_hooks_end_meanwhile(site, monkeypatch):
    commit_unchanged = queues.commit_unchanged
    rewritten = []

    def commit_after_a_worker(calls, rows, *arguments):
        if not rewritten:
            rewritten.append(site.client.table(site.table).put(rows[0].key, rows[0].value))
        return commit_unchanged(calls, rows, *arguments)

    site.queue().put_many(["first", "second"])
    with site.queue().consume() as consumer:
        consumer.bury(consumer.take(2, timeout_ms=60_000))
    monkeypatch.setattr(queues, "commit_unchanged", commit_after_a_worker)
    assert (site.queue().redrive(), site.dead()) == (2, {})
    assert rewritten


GEVENT_MODULE = """
from gevent import monkey, spawn
monkey.patch_all()
import os, signal, sys
from flotta import Client

signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
queue = Client(timeout_ms=60_000).queue("threads", table=os.environ["WORKER_TABLE"], backoff_ms=0)

@queue.handler()
def run(job):
    if job.attempt == 2:
        sys.exit(0)
    if b"greenlet" in job.value:
        spawn(lambda: signal.raise_signal(signal.SIGTERM)).get()
    signal.raise_signal(signal.SIGTERM)
"""


def test_exit_of_a_signal_handler_under_gevent_retries_the_job_in_a_new_process(site):
    (site.folder / "jobs.py").write_text(GEVENT_MODULE)
    ids = [site.put(place, attempts_max=2) for place in ("handler", "greenlet")]
    site.start(module="jobs")
    wait_until(lambda: not any(map(site.queue().get, ids)))
    for job_id in ids:
        lines = re.findall(rf"\[(\d+)] threads {job_id} attempt \d/2 (\w+) after \S+ s(.*)", site.log())
        pids, outcomes, reasons = zip(*lines, strict=True)
        assert outcomes == ("retried", "done")
        assert reasons[0] == ": a signal interrupted it: SystemExit: 0"
        assert pids[0] != pids[1]


DJANGO_MODULE = """
import os
import django.db
from django.conf import settings
from flotta import Client

database = {"ENGINE": "django.db.backends.postgresql"}
settings.configure(DATABASES={"default": {}, "shop": database, "pooled": database | {"OPTIONS": {"pool": True}}})

@Client(timeout_ms=60_000).queue("mail", table=os.environ["WORKER_TABLE"]).handler(concurrency=30)
async def send(job):
    pass
"""


def test_worker_warns_once_if_jobs_can_exhaust_a_databases_connections(site):
    (site.folder / "jobs.py").write_text(DJANGO_MODULE)
    for processes in ("1", "2"):
        assert site.start("--burst", "--processes", processes, module="jobs").wait(90) == 0, site.log()
    assert re.findall(r"up to (\d+) jobs run at once.* database (.*) holds", site.log()) == [("60", "'shop'")]


def manual_blocks():
    """The first block in each language."""
    folder = Path(__file__).parents[3] / "docs/how-to/jobs"
    text = (folder / "run-jobs.md").read_text() + (folder / "deploy-workers.md").read_text()
    return dict(reversed(re.findall(r"^```(\w+)\n(.*?)^```", text, re.MULTILINE | re.DOTALL)))


def probe(port, path, method="GET"):
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request(method, path)
        return connection.getresponse().status


def test_deployment_of_the_manual_is_probed_and_releases_jobs_at_the_stop_timeout(site):
    (container,) = yaml.safe_load(manual_blocks()["yaml"])["spec"]["template"]["spec"]["containers"]
    paths = [container[kind]["httpGet"]["path"] for kind in ("livenessProbe", "readinessProbe")]
    port = free_port()
    options = container["command"][3:]
    options[options.index("--health-address") + 1] = f"127.0.0.1:{port}"
    options[options.index("--stop-timeout") + 1] = "2s"
    job_ids = [site.put("polite", "polite"), site.put("wait", "endless", "never")]
    worker = site.start(*options)
    site.wait_for_pid("polite-1")
    site.wait_for_pid("endless-1")
    assert [probe(port, path) for path in (*paths, "/other")] == [200, 200, 404]
    assert probe(port, "/livez?verbose", "HEAD") == 200
    worker.send_signal(signal.SIGTERM)
    assert worker.wait(60) == 0
    assert {job.id: job.attempts for job in site.queue().peek()} == dict.fromkeys(job_ids, 0)
    assert re.findall(r"(\w+) attempt 1/1 released .* stop timeout", site.log()) == job_ids[1:]


def test_worker_is_not_ready_until_it_has_reached_the_cluster(site, server):
    port = free_port()
    (site.folder / "idle.py").write_text("import flotta\nflotta.Client(timeout_ms=1000).queue('idle').handler()(id)")
    server_pid = int(server.endpoints()["pid"])
    os.kill(server_pid, signal.SIGSTOP)
    try:
        site.start("--health-address", f"127.0.0.1:{port}", module="idle")
        wait_until(lambda: "serving" in site.log())
        assert (probe(port, "/livez"), probe(port, "/readyz")) == (200, 503)
    finally:
        os.kill(server_pid, signal.SIGCONT)
    wait_until(lambda: probe(port, "/readyz") == 200)


def test_unit_file_of_the_manual_gets_its_notifications(site):
    _, _, _, *options = shlex.split(re.search("ExecStart=(.*)", manual_blocks()["ini"])[1])
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{site.table}")
        systemd.settimeout(60)
        states = iter(lambda: systemd.recv(100), b"")
        worker = site.start(*options, NOTIFY_SOCKET=f"@{site.table}", WATCHDOG_USEC="30000000")
        assert b"READY=1" in states
        assert next(states) == b"WATCHDOG=1"
        worker.terminate()
        assert b"STOPPING=1" in states
        assert worker.wait(60) == 0


def test_example_of_the_manual(site, capfd):
    blocks = manual_blocks()
    (site.folder / "jobs.py").write_text(blocks["python"])
    module, *options = blocks["sh"].removeprefix("flotta worker").split()
    job_id = site.client.queue("mail", str).put("ann")
    site.burst(*options, module=module)
    assert capfd.readouterr().out == "To ann: welcome\n"
    documented = re.sub(r"\b[0-9a-f]{32}\b", job_id, blocks["text"])
    assert re.sub(r"\d+", "0", documented) in re.sub(r"\d+", "0", site.log())
