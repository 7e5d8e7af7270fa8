"""`flotta worker` through crashes, outages and refusals. These cases start many processes: run `make queues-test`."""

import asyncio
import json
import os
import re
import signal
import time
from random import Random

import pytest
from dev_process import dev
from flotta import Client
from flotta._workers.supervisor import SAME_SIGNAL_S
from two_sites import address_of, two_sites
from waiting import wait_until
from worker_site import has_exited, worker_site

JOBS = int(os.environ.get("QUEUES_JOBS", "20000")) // 10
SEED = int(os.environ.get("QUEUES_SEED", "7"))

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("dev") / "data", "--shards", "1") as run:
        run.announced()
        yield run


@pytest.fixture
def site(server, tmp_path):
    with worker_site(server.endpoints()["gateway"], tmp_path) as site:
        yield site


@pytest.fixture
def server_pid(server):
    """`server.process` only forwards signals, which it cannot do for SIGSTOP."""
    return int(server.endpoints()["pid"])


def work(action, name="job", text=""):
    return json.dumps({"action": action, "name": name, "text": text})


def test_task_is_cancelled_at_its_limit_and_killed_only_if_it_blocks(site):
    site.put("wait", "neighbour", "go")
    worker = site.start(WORKER_TASK_MS="300")
    process = site.wait_for_pid("neighbour-1")
    hanging = site.put("hang", queue="tasks")
    wait_until(lambda: site.dead("tasks") == {hanging: "TimeoutError: it ran longer than 300 ms"})
    assert not has_exited(process)
    blocking = site.put("block", queue="tasks")
    wait_until(lambda: site.dead("tasks").get(blocking) == "it ran longer than 300 ms")
    assert has_exited(process)
    assert (site.dead(), worker.poll()) == ({}, None)


def test_job_that_always_crashes_spares_the_attempts_of_its_neighbour(site):
    innocent = site.put("wait", "innocent", "go", attempts_max=4)
    poison = site.put("crash", "poison", "innocent-1", attempts_max=4)
    site.start("--queue", "threads")
    site.wait_for_pid("innocent-3")
    site.put("count", "behind")
    wait_until(lambda: site.count("behind"), "a job behind the one that has to wait")
    (site.folder / "go").touch()
    wait_until(lambda: site.dead() == {poison: "its process exited with code 3"})
    assert site.queue().get(innocent) is None
    assert not (site.folder / "innocent-4").exists()


def test_process_that_cannot_start_is_retried_with_backoff(site):
    site.put("count", "before")
    site.start()
    wait_until(lambda: site.count("before"))
    (site.folder / "broken").touch()
    os.kill(site.wait_for_pid("before-1"), signal.SIGKILL)
    wait_until(lambda: "starts in 0.4 s" in site.log())
    assert re.findall(r"starts in (\S+) s", site.log())[:3] == ["0.1", "0.2", "0.4"]
    assert "RuntimeError: the deployment is broken" in site.log()
    site.put("count", "after")
    (site.folder / "broken").unlink()
    wait_until(lambda: site.count("after"))


def test_large_jobs_reach_processes_that_are_recycled_after_each(site):
    for _ in range(3):
        site.put("count", text="x" * (7 << 20))
    site.burst("--queue", "threads", "--recycle-after", "1")
    assert site.count("job") == 3
    assert len(set(re.findall(r"\[(\d+)\] threads \w+ attempt", site.log()))) == 3


def test_prefetched_jobs_are_released_when_jobs_turn_slow(site):
    queue = site.queue()
    queue.put_many([work("quick")] * 300 + [work("wait", "slow", "never")] * 50)
    site.start("--queue", "threads")
    wait_until(lambda: (queue.stats().running, queue.stats().ready) == (2, 48))
    assert {job.attempts for job in queue.peek(100)} == {0}


def test_groups_keep_their_order_under_a_running_limit(site):
    queue = site.queue()
    job_ids = {group: queue.put_many([work("quick")] * 30, group=group) for group in "abc"}
    queue.limit(running=2)
    site.burst("--queue", "threads", "--processes", "2")
    finished = re.findall(r"threads (\w+) attempt 1/1 done", site.log())
    for expected in job_ids.values():
        assert [job_id for job_id in finished if job_id in expected] == expected


def test_ctrl_c_spares_subprocesses_and_leases_are_still_renewed(site):
    job_id = site.put("hang")
    worker = site.start("--queue", "threads", WORKER_LEASE_MS="3000")
    subprocess = site.wait_for_pid("subprocess")
    os.killpg(worker.pid, signal.SIGINT)
    time.sleep(6)  # two leases
    assert site.queue().get(job_id).state == "running"
    assert not has_exited(subprocess)
    os.killpg(worker.pid, signal.SIGINT)
    assert worker.wait(60) == 1
    wait_until(lambda: has_exited(subprocess))


def test_worker_waits_through_an_outage_and_can_be_stopped_in_one(site, server_pid):
    site.put("wait", "running", "go", attempts_max=2)
    impatient = {"WORKER_TIMEOUT_MS": "1000", "WORKER_LEASE_MS": "3000"}
    running = site.start("--queue", "threads", **impatient)
    site.wait_for_pid("running-1")
    os.kill(server_pid, signal.SIGSTOP)
    try:
        starting = site.start("--queue", "limited", **impatient)
        stopping = site.start("--queue", "limited", **impatient)
        (site.folder / "go").touch()
        wait_until(lambda: site.log().count("serving limited") == 2 and "cannot settle" in site.log())
        stopping.terminate()
        assert stopping.wait(60) == 0
        time.sleep(3)  # the lease ends
    finally:
        os.kill(server_pid, signal.SIGCONT)
    site.put("count", "first", attempts_max=5)
    site.put("count", "second", queue="limited", attempts_max=5)
    wait_until(lambda: site.count("first") and site.count("second"))
    wait_until(lambda: not site.client.table(site.table).count("!q{threads}b/"))
    assert (running.poll(), starting.poll()) == (None, None)


def test_second_signal_ends_a_worker_whose_requests_hang(site, server_pid):
    site.put("wait", text="never")
    worker = site.start("--queue", "threads", WORKER_TIMEOUT_MS="500000")
    site.wait_for_pid("job-1")
    os.kill(server_pid, signal.SIGSTOP)
    try:
        worker.terminate()
        wait_until(lambda: "stopping" in site.log())
        time.sleep(SAME_SIGNAL_S)
        worker.terminate()
        assert worker.wait(60) == 1
    finally:
        os.kill(server_pid, signal.SIGCONT)


def test_dropped_table_ends_the_worker(site):
    site.put("count")
    worker = site.start("--queue", "threads")
    wait_until(lambda: site.count("job"))
    site.client.drop_table(site.table)
    assert worker.wait(60) == 1
    assert site.table in site.log()


def test_worker_without_permission_takes_no_job(site, server):
    job_id = site.put("pass")
    token = server.cli("credential", "create", "reader").stdout.decode().strip()
    assert server.cli("credential", "grant", "reader", "read", "--table", site.table).returncode == 0
    assert server.cli("credential", "revoke", "anonymous", "--table", site.table).returncode == 0
    wait_until(lambda: server.cli("put", "probe", "", "--table", site.table).returncode == 2)
    assert site.start(FLOTTA_TOKEN=token).wait(60) == 2
    assert "write" in site.log()
    assert "serving" not in site.log()
    with Client(server.endpoints()["gateway"], token=token, timeout_ms=60_000) as reader:
        assert reader.queue("threads", table=site.table).get(job_id).attempts == 0


async def test_worker_refuses_a_mirror(tmp_path):
    async with two_sites(tmp_path) as sites:
        with worker_site(address_of(sites.paris), tmp_path) as site:
            await sites.rome.client.create_table(site.table, tags=True, replicas=1)
            queue = sites.rome.client.queue("threads", table=site.table)
            job_id = await queue.put(work("pass"))
            await sites.shown(site.table)
            assert await asyncio.to_thread(site.start().wait, 60) == 3
            assert "mirror" in site.log()
            assert "serving" not in site.log()
            assert (await queue.get(job_id)).attempts == 0


def test_each_effect_happens_once_while_processes_are_killed(site):
    random = Random(SEED)
    words = ("--processes", "2", "--recycle-after", "300")
    worker = site.start(*words, WORKER_LEASE_MS="5000")
    names = [f"effect-{number}" for number in range(JOBS)]
    rounds = 8
    for number in range(rounds):
        share = names[number::rounds]
        queue = site.queue(random.choice(("threads", "tasks")), attempts_max=25)
        queue.put_many(work("count", name) for name in share)
        process = site.wait_for_pid(f"{share[len(share) // 2]}-1")
        if number % 4 == 3:
            worker.kill()
            worker = site.start(*words, WORKER_LEASE_MS="5000")
        elif not has_exited(process):
            os.kill(process, signal.SIGKILL)
    table = site.client.table(site.table)
    wait_until(lambda: not table.count("!q{threads}b/") and not table.count("!q{tasks}b/"), timeout_s=300)
    assert {row.key.decode(): row.value for row in table.scan("effect-")} == dict.fromkeys(names, b"1")
    assert "killed by signal 9" in site.log()
