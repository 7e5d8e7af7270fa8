"""Queues in the console, the admin API and the command line."""

import html
import json
import os
import re
import shlex
from contextlib import ExitStack

import httpx
import pytest
from click.testing import CliRunner
from flotta import Client, QueueStats, UnavailableError
from flotta.command_line.commands.jobs.queue_search import find_queues
from flotta.command_line.support import Exit

from tests.harness.client.built_command_line import command_line
from tests.harness.waiting import wait_until

TABLE = "jobs"
MARKUP = '"><b>[red]'
ERROR = "<i>bad\x1b[2J\nmailbox"
NO_JOB = "0" * 32


@pytest.fixture(scope="module")
def client(cluster):
    with Client(cluster.endpoints()["gateway"], timeout_ms=60_000) as client:
        client.create_table(TABLE, tags=True)
        yield client
        client.drop_table(TABLE)


@pytest.fixture
def command(cluster, client):
    def run(line, code=0, table=TABLE):
        words = ["queue", *shlex.split(line), "--gateway", cluster.endpoints()["gateway"]]
        if table:
            words += ["--table", table]
        result = CliRunner(env={"COLUMNS": "200"}).invoke(command_line(), words, catch_exceptions=False)
        assert result.exit_code == code, result.stderr
        return result.stderr if code else result.stdout

    return run


def add_dead_job(client, name, body=b"ann"):
    queue = client.queue(name, table=TABLE)
    job_id = queue.put(body)
    with queue.consume() as consumer:
        consumer.bury(consumer.take(), error=ERROR)
    return job_id


def test_commands_add_count_and_delete_jobs(command):
    first, urgent = command("put mail ann --dedup k").strip(), command("put mail bob --priority 5").strip()
    command("put mail eve --delay 1h")
    assert "another job has the key 'k'" in command("put mail ann --dedup k", 3)
    assert re.search(r"mail +2 +1 +0 +0 +0 +\d+ s", command("list"))
    assert command("peek mail") == f"{urgent}\t0/25\tbob\n{first}\t0/25\tann\n"
    assert json.loads(command("peek mail --state delayed --json"))["body"] == "eve"
    assert command(f"cancel mail {first}") == "cancelled\n"
    assert "--yes" in command("purge mail", 2)
    assert command("purge mail --yes") == "deleted 2 jobs\n"
    assert QueueStats(**json.loads(command("stats mail --json"))) == QueueStats("mail")


def test_commands_pause_and_limit_the_queue_in_its_own_table(command):
    command("put slow ann")
    assert command("pause slow", table="") == f"slow (table {TABLE}): paused\n"
    assert command("limit slow --rate 5/10m --running 3").endswith(": paused, 5/10m, 3 at once\n")
    assert re.search(r"slow +1 .* paused, 5/10m, 3 at once", command("list"))
    for options, message in (("--rate 0/s", "at least 1 job"), ("--running x", "whole number"), ("", "both missing")):
        assert message in command(f"limit slow {options}", 2)
    settings = {"name": "slow", "paused": False, "rate_jobs": 5, "rate_ms": 600_000, "running_max": 3, "table": TABLE}
    assert json.loads(command("resume slow --json")) == settings
    assert command("limit slow --rate off --running off").endswith(": not paused, no limits\n")
    command("purge slow --yes")


def test_commands_show_jobs_that_wait_for_their_group(command):
    for body in ("first", "second"):
        command(f"put ordered {body} --group ann")
    assert re.search(r"(?is)delayed +blocked .*ordered +1 +0 +1 +0 ", command("stats ordered"))
    blocked = json.loads(command("peek ordered --state blocked --json"))
    assert (blocked["body"], blocked["group"]) == ("second", "ann")
    command("put ordered third --group bob")
    assert [line.split()[-1] for line in command("peek ordered --group ann").splitlines()] == ["first", "second"]
    assert "it is empty" in command("purge ordered --group '' --yes", 2)
    assert command("purge ordered --group bob --yes") == "deleted 1 job\n"
    assert command("purge ordered --yes") == "deleted 2 jobs\n"


def test_command_and_console_mark_a_partial_count(client, command, signed_in, monkeypatch):
    queue = client.queue("long", table=TABLE)
    for size in (5_000, 5_000, 1):
        queue.put_many([b""] * size)
    page = signed_in.get("queues", params={"table": TABLE, "name": "long"}).text
    assert "partly counted" in page and "10,000</a>+" in page and "are lower bounds" in page
    assert re.search(r"long +10,001 +0 ", command("list"))
    monkeypatch.setattr(type(queue), "stats", lambda _: QueueStats("long", ready=256, partial=True))
    assert re.search(r"long \(partly counted\) +256\+ ", command("stats long"))
    assert json.loads(command("stats long --json"))["partial"] is True


@pytest.fixture
def second_table(client):
    client.create_table("celery", tags=True)
    yield "celery"
    client.drop_table("celery")


def test_queues_are_found_in_all_tables(client, command, signed_in, second_table, monkeypatch):
    client.queue("both", table=TABLE).put(b"")
    client.queue("both", table=second_table).put_many([b"", b""])
    client.queue("tasks", table=second_table).put(b"")
    listed = json.loads(command("list --json", table=None))
    assert [(one["table"], one["ready"]) for one in listed if one["name"] == "both"] == [("celery", 2), (TABLE, 1)]
    assert re.search(r"tasks +1 .* celery", command("list", table=None))
    assert re.search(r"both +2 .* celery *\nboth +1 .* jobs", command("stats both", table=None))
    assert json.loads(command("stats tasks --json", table=None))["table"] == "celery"
    assert json.loads(command("stats unused --json", table=None))["ready"] == 0
    assert "celery, jobs" in command("stats both --json", 2, table=None)
    assert "braces" in command("stats {a}", 2, table=None)
    page = signed_in.get("queues").text
    assert "table=celery&amp;name=tasks" in page and "table=jobs&amp;name=both" in page
    page = signed_in.get("queues", params={"name": "both", "after": "celery"}).text
    assert "table=jobs&amp;name=both" in page and "table=celery" not in page

    list_queues = Client.list_queues

    def fail_in_second_table(self, *, table):
        if table == second_table:
            raise UnavailableError("no leader")
        return list_queues(self, table=table)

    monkeypatch.setattr(Client, "list_queues", fail_in_second_table)
    found = find_queues(client, None)
    assert "both" in [queue.stats.name for queue in found.queues]
    assert "tables are missing: celery" in command("list", Exit.UNAVAILABLE, table=None)


def test_commands_find_the_table_of_their_queue(client, command):
    job_id = add_dead_job(client, "elsewhere")
    assert job_id in command("dead elsewhere", table=None)
    assert command("redrive elsewhere", table=None) == "redrove 1 job\n"
    assert job_id in command("peek elsewhere", table=None)
    command("schedule elsewhere digest '0 9 1 1 *' all", table=None)
    assert [info.name for info in client.queue("elsewhere", table=TABLE).schedules()] == ["digest"]
    assert "digest" in command("schedules elsewhere", table=None)
    command("unschedule elsewhere digest", table=None)
    for line in ("put elsewhere lost", "purge elsewhere --yes", "move elsewhere other"):
        assert "as in --table jobs" in command(line, 2, table=None)
    command(f"cancel elsewhere {job_id}", table=None)


def test_moved_job_keeps_its_tick(client, command):
    months = client.queue("months", table=TABLE)
    months.schedule("close", "* * * * * *", "scheduled", overlap=False)
    with months.consume() as consumer:
        (scheduled,) = consumer.take(timeout_ms=60_000)
        months.unschedule("close")
        scheduled.release()
    months.put("plain")
    assert command("move months billing") == "moved 2 jobs\n"
    with client.queue("billing", table=TABLE).consume() as consumer:
        jobs = consumer.take(2)
        consumer.ack(jobs)
    assert scheduled.tick_ms
    assert {job.value: job.tick_ms for job in jobs} == {b"scheduled": scheduled.tick_ms, b"plain": 0}


@pytest.mark.parametrize(("host", "shown"), [("p" * 63, "p" * 63), ("<b>ö/\x1b", "_b____")])
def test_command_and_console_list_workers(client, command, signed_in, monkeypatch, host, shown):
    monkeypatch.setattr("socket.gethostname", lambda: host)
    queue = client.queue("served", table=TABLE)
    job_ids = queue.put_many([b""] * 5)
    rows = client.table(TABLE)
    nameless_lease = "!q{served}c/" + "a" * 24  # as of release 0.7.0
    rows.put(nameless_lease, b"", ttl_ms=600_000)
    with queue.consume() as consumer:
        jobs = consumer.take(5)
        nameless, named = map(json.loads, command("workers served --json").splitlines())
        assert (named["host"], named["pid"], named["running"]) == (shown, os.getpid(), job_ids)
        assert (nameless["host"], nameless["pid"], nameless["running"]) == ("", 0, [])
        assert named["started_ms"] == pytest.approx(nameless["started_ms"], abs=600_000)
        lines = rf"served +unknown +- .* UTC +0 +jobs *\nserved +{shown} +{os.getpid()} .* UTC +5 +jobs"
        assert re.search(lines, command("workers", table=None))
        page = signed_in.get("queues", params={"table": TABLE, "name": "served"}).text
        assert re.search(rf"(?s)>unknown<.*>{shown}<.*>{os.getpid()}<.*>5<.*{job_ids[0]}.*and 2 more", page)
        consumer.ack(jobs)
    rows.delete(nameless_lease)
    assert command("workers served --json") == ""


def test_commands_show_redrive_and_purge_dead_jobs(client, command):
    job_id = add_dead_job(client, "failing", b"\xff\x1b\t" + b"x" * 500)
    assert command("dead failing") == f"{job_id}\t1/25\t\\xff\\x1b\\t{'x' * 197}…\t<i>bad\\x1b[2J\\nmailbox\n"
    add_dead_job(client, "failing")
    assert command(f"redrive failing {job_id}") == "redrove 1 job\n"
    assert command("purge failing --dead --yes") == "deleted 1 job\n"
    assert command("peek failing").startswith(f"{job_id}\t0/25")


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("stats {a}", 2, "braces"),
        ("peek mail --state lost", 2, "ready, delayed, blocked, running, dead"),
        ("put mail ann --priority 101", 2, "100"),
        ("redrive mail ''", 2, "it is empty"),
        (f"redrive mail {NO_JOB}", 1, "no dead job"),
        (f"cancel mail {NO_JOB}", 1, "running, finished or unknown"),
    ],
)
def test_commands_explain_bad_input(command, line, code, message):
    assert message in command(line, code)


def test_confirmations_name_the_queue_that_would_lose_jobs(client, signed_in):
    client.create_table("doomed", tags=True)
    queue = client.queue("invoices", table="doomed")
    body = {"table": "doomed", "key": f"!q{{invoices}}b/{queue.put(b'ann')}"}
    page = wait_until(lambda: signed_in.get("drop-table?name=doomed"), accept=lambda page: page.is_success)
    assert "Its queues will be deleted, with their jobs and schedules: invoices." in page.text
    for form in ("edit-key", "delete-key"):
        page = signed_in.get(form, params=body)
        assert "This key is part of queue invoices." in page.text
    version = {"version": re.search(r'name="version" value="(\d+)"', page.text)[1]}
    assert "Nothing was deleted" in signed_in.post("delete-key", params=body, data=version).text
    assert signed_in.post("delete-key", params=body, data={**version, "typed": "invoices"}).status_code == 303
    client.drop_table("doomed")


def test_console_escapes_and_redrives_a_dead_job(client, signed_in):
    add_dead_job(client, MARKUP, b"<u>body")
    listing = signed_in.get("queues", params={"table": TABLE})
    page = signed_in.get(html.unescape(re.search(r'href="([^"]*red[^"]*state=dead)"', listing.text)[1]))
    body = signed_in.get(html.unescape(re.search(r'href="(key\?.*?)"', page.text)[1]))
    assert "&lt;i&gt;bad" in page.text and "&lt;u&gt;body" in body.text and page.headers["cache-control"] == "no-store"
    assert not re.search("<[biu]>", listing.text + page.text + body.text)
    action = html.unescape(re.search(r'action="(redrive-job.*?)"', page.text)[1])
    for address, notice in ((action, "is ready again"), (f"{action}-of-another-tab", "was already redriven")):
        assert notice in signed_in.post(address, follow_redirects=True).text
    assert client.queue(MARKUP, table=TABLE).stats().ready == 1


@pytest.mark.parametrize(
    ("query", "status", "text"),
    [
        ("name=unused", 200, "No jobs"),
        ("table=queues", 200, "No jobs"),
        ("table=absent", 404, "absent"),
        ("name={", 400, "braces"),
        ("state=lost", 400, "state"),
    ],
)
def test_console_explains_empty_and_bad_queries(signed_in, query, status, text):
    page = signed_in.get(f"queues?{query}")
    assert page.status_code == status and text in page.text


def test_sdk_and_admin_api_list_all_pages(cluster, client, signed_in):
    names = [f"tenant-{number:03}" for number in range(210)]
    client.transact(lambda t: [t.enqueue(client.queue(name, table=TABLE), b"") for name in names])
    listed = [(queue.name, queue.ready) for queue in client.list_queues(table=TABLE)]
    assert listed[-210:] == [(name, 1) for name in names]
    assert "Table <bdi>jobs</bdi> has more queues" in signed_in.get("queues").text
    assert client.list_queues(table="absent") == client.list_queues(table="default") == []
    headers = {"x-admin-api-key": (cluster.data / "admin-api-key").read_text().strip()}
    with httpx.Client(base_url=cluster.endpoints()["admin"], headers=headers, timeout=60) as web:
        pages = [web.get(f"/admin/queues?table={TABLE}").json()]
        while pages[-1]["next_page"]:  # a page is bounded by work and time, not by its queues
            pages.append(web.get(f"/admin/queues?table={TABLE}&page={pages[-1]['next_page']}").json())
        assert len(pages) > 1
        assert [(queue["name"], queue["ready"]) for page in pages for queue in page["queues"]] == listed
        bad_queries = ("page=x", "table=absent", f"table={TABLE}&all_tables=true")
        assert [web.get(f"/admin/queues?{query}").status_code for query in bad_queries] == [400, 404, 400]


def test_admin_api_lists_all_tables_only_on_request(cluster, client, second_table):
    client.transact(lambda t: [t.enqueue(client.queue(f"q{n:03}", table=second_table), b"") for n in range(210)])
    client.queue("other", table=TABLE).put(b"")
    client.queue("usual").put(b"")
    headers = {"x-admin-api-key": (cluster.data / "admin-api-key").read_text().strip()}
    with ExitStack() as stack:
        stack.callback(client.drop_table, "queues")
        web = stack.enter_context(httpx.Client(base_url=cluster.endpoints()["admin"], headers=headers, timeout=60))
        assert [queue["name"] for queue in web.get("/admin/queues").json()["queues"]] == ["usual"]
        pages = [web.get("/admin/queues?all_tables=true").json()]
        while pages[-1]["next_page"]:
            pages.append(web.get(f"/admin/queues?all_tables=true&page={pages[-1]['next_page']}").json())
        listed = [(queue["table"], queue["name"]) for page in pages for queue in page["queues"]]
        tables = (second_table, TABLE, "queues")
        assert listed == [(table, queue.name) for table in tables for queue in client.list_queues(table=table)]


def test_commands_and_console_show_schedules(client, command, signed_in):
    declare = f"schedule yearly '{MARKUP}' '0 0 1 1 *' '\x1b[2J' --zone Europe/Oslo"
    assert [command(declare) for _ in range(2)] == ["scheduled\n", "unchanged\n"]
    assert "bad hour" in command("schedule yearly other '0 24 * * *' v", Exit.USAGE)
    assert "IANA name" in command("schedule yearly other '0 9 * * *' v --zone Oslo", Exit.USAGE)
    client.table(TABLE).put("!q{yearly}s/broken", b"\xff")
    listed = command("schedules yearly")
    assert MARKUP in listed and "\x1b[2J" not in listed and "never: its row is malformed" in listed
    assert re.search(r"0 0 1 1 \* +Europe/Oslo +- +\d{4}-12-31 23:00:00 UTC", listed)
    first, broken = map(json.loads, command("schedules yearly --json").splitlines())
    assert (first["name"], first["body"], broken["error"]) == (MARKUP, "\x1b[2J", "its row is malformed")
    page = signed_in.get("queues", params={"table": TABLE, "name": "yearly"}).text
    assert MARKUP not in page and MARKUP in html.unescape(page)
    assert all(text in page for text in ("0 0 1 1 *", "Europe/Oslo", "-12-31 23:00:00 UTC", "its row is malformed"))
    for name in (MARKUP, "broken"):
        assert command(f"unschedule yearly '{name}'") == "removed\n"
    assert "has no schedule broken" in command("unschedule yearly broken", Exit.NOT_FOUND)
