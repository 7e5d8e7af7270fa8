"""The jobs of a queue in the console, over HTTP: their states, and changing all of them."""

import html
import re
import time
from contextlib import ExitStack

import httpx
import pytest
from flotta import Client, PermissionDeniedError
from flotta_cluster.queue_rows import LEASE_ENDED, QueueKeys, new_job_id
from flotta_proto.flotta.queues_pb2 import Marker

from tests.harness.console.console_browser import alert_of
from tests.harness.waiting import wait_until

TABLE = "many-jobs"
STATES = ("ready", "delayed", "running", "dead")
HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def client(cluster):
    with Client(cluster.endpoints()["gateway"], timeout_ms=60_000) as client:
        client.create_table(TABLE, tags=True)
        yield client
        client.drop_table(TABLE)


def address(page, name, **more):
    return str(httpx.URL(page, params={"table": TABLE, "name": name, **more}))


def listed_ids(web, name, state, **only):
    job_ids = []
    following = address("queues", name, state=state, **only)
    while following:
        page = web.get(following)
        assert page.status_code == 200, page.text
        job_ids += re.findall(r'<tr id="job-(\w+)"', page.text)
        following = html.unescape("".join(re.findall(r'rel="next" href="(.*?)"', page.text)))
    return job_ids


def counts(queue):
    stats = queue.stats()
    return [getattr(stats, state) for state in STATES]


def fill_every_place(client, name, rounds):
    """Each round adds 4 ready, 2 delayed, 1 running and 2 dead jobs. No consumer comes to move their markers."""
    keys = QueueKeys(name)
    now_ms = int(time.time() * 1000)
    fresh = Marker(attempts=1, attempts_max=3)
    spent = Marker(attempts=3, attempts_max=3)
    places = [
        (keys.ready, fresh),
        (keys.waiting, Marker(attempts_max=3, delay_ms=1)),
        (lambda job_id: keys.waiting(job_id, now_ms - HOUR_MS - int(job_id[14:18], 16)), fresh),
        (lambda job_id: keys.held("gone", job_id), fresh),
        (keys.waiting, Marker(attempts_max=3, delay_ms=HOUR_MS)),
        (lambda job_id: keys.waiting(job_id, now_ms + HOUR_MS - int(job_id[14:18], 16)), fresh),
        (lambda job_id: keys.held("alive", job_id), fresh),
        (lambda job_id: keys.held("gone", job_id), spent),
        (keys.dead, spent),
    ]
    rows = {keys.lease("alive"): b""}
    for number, (key_of, marker) in enumerate(places * rounds):
        job_id = new_job_id(number % 5, now_ms, number, "0" * 14)
        rows[keys.body(job_id)] = b"body"
        rows[key_of(job_id)] = marker.SerializeToString()
    table = client.table(TABLE)
    table.put_many(rows)
    table.put(keys.lease("alive"), b"")  # the shard's time passes the shortest delay
    return client.queue(name, table=TABLE)


def test_pages_agree_with_peek_and_stats(client, signed_in):
    queue = fill_every_place(client, "states", 30)
    assert counts(queue) == [120, 60, 30, 60]
    for state in STATES:
        assert listed_ids(signed_in, "states", state) == [job.id for job in queue.peek(500, state=state)], state
    assert LEASE_ENDED in html.unescape(signed_in.get(address("queues", "states")).text)


@pytest.mark.parametrize(
    ("page", "announced", "notice", "left"),
    [
        ("redrive-jobs", "has 4 dead jobs", "4 jobs redriven.", [12, 4, 2, 0]),
        ("purge-dead-jobs", "has 4 dead jobs", "4 jobs deleted.", [8, 4, 2, 0]),
        ("purge-jobs", "has 12 waiting jobs", "12 jobs deleted.", [0, 0, 2, 4]),
    ],
)
def test_change_of_all_jobs_includes_due_and_abandoned_ones(client, signed_in, page, announced, notice, left):
    queue = fill_every_place(client, page, 2)
    assert announced in signed_in.get(address(page, page)).text
    other_site = signed_in.post(address(page, page), data={"typed": page}, headers={"sec-fetch-site": "cross-site"})
    assert other_site.status_code == 403
    assert counts(queue) == [8, 4, 2, 4]
    assert notice in signed_in.post(address(page, page), data={"typed": page}, follow_redirects=True).text
    assert counts(queue) == left
    assert client.table(TABLE).count(prefix=QueueKeys(page).body()) == sum(left)


def test_groups_agree_with_the_sdk_and_keep_their_order(client, signed_in):
    queue = client.queue("groups", table=TABLE)
    dead_id, _, last_id = queue.put_many([b""] * 3, group="failed")
    queue.put_many([b""] * 2, group="busy")
    with queue.consume() as consumer:
        taken = consumer.take(2)
        consumer.bury([job for job in taken if job.id == dead_id])
        queue.put_many([b""] * 510, group="long")
        queue.put_many([b""] * 2, group="later", delay_ms=HOUR_MS)
        queue.put(b"", group="<b>single")
        assert (counts(queue), queue.stats().blocked) == ([3, 1, 1, 1], 512)
        for state in (*STATES, "blocked"):
            assert listed_ids(signed_in, "groups", state) == [job.id for job in queue.peek(600, state=state)], state
            for group in ("failed", "long", "later"):
                in_group = [job.id for job in queue.peek(600, state=state, group=group)]
                assert listed_ids(signed_in, "groups", state, group=group) == in_group, (state, group)
        assert "&lt;b&gt;single" in signed_in.get(address("queues", "groups")).text
        signed_in.post(address("redrive-jobs", "groups"))
        in_order = [job.id for job in [*queue.peek(), *queue.peek(600, state="blocked")] if job.group == "failed"]
        assert in_order.index(dead_id) < in_order.index(last_id)
        assert [job.group for job in queue.peek()].count("failed") == 1
        purged = signed_in.post(address("purge-jobs", "groups"), data={"typed": "groups"}, follow_redirects=True)
        assert "517 jobs deleted." in purged.text
        assert client.table(TABLE).count(prefix=QueueKeys("groups").place()) == 1  # of the running job


def test_job_that_is_promoted_during_a_listing_is_not_blocked(client, signed_in):
    """The rows are those that a listing sees if it reads the blocked markers before a take, and the others after it."""
    queue = client.queue("promoted", table=TABLE)
    keys = QueueKeys("promoted")
    first_id, second_id = queue.put_many([b""] * 2, group="ann")
    table = client.table(TABLE)
    table.put(keys.ready(first_id), Marker(attempts_max=1).SerializeToString())
    table.put(keys.owner("ann"), keys.ready(first_id))
    for state, job_id in (("ready", first_id), ("blocked", second_id)):
        assert [job.id for job in queue.peek(state=state)] == [job_id]
        assert listed_ids(signed_in, "promoted", state) == [job_id]


def test_each_dead_job_can_be_redriven_and_no_other(client, signed_in):
    queue = fill_every_place(client, "single", 1)
    for job in [*queue.dead(), *queue.peek(state="running")]:
        assert signed_in.post(address("redrive-job", "single", job=job.id)).status_code == 303
    assert counts(queue) == [6, 2, 1, 0]


def test_one_group_is_purged(client, signed_in):
    queue = client.queue("erased", table=TABLE)
    queue.put_many([b""] * 3, group="ann & co")
    queue.put(b"", group="bob")
    page = signed_in.get(address("queues", "erased", group="ann & co")).text
    confirmation = signed_in.get(html.unescape(re.findall(r'href="([^"]*)">Purge group', page)[0])).text
    assert "all jobs of group ann &amp; co" in confirmation
    for page, group in (("purge-jobs", ""), ("purge-dead-jobs", "bob")):
        assert signed_in.post(address(page, "erased", group=group), data={"typed": "erased"}).status_code == 400
    action = html.unescape(re.findall(r'action="(purge-jobs[^"]*)"', confirmation)[0])
    assert "3 jobs deleted." in signed_in.post(action, data={"typed": "erased"}, follow_redirects=True).text
    assert [job.group for job in queue.peek()] == ["bob"]


def test_purge_needs_the_name_and_frees_dedup_keys(client, signed_in):
    queue = client.queue("typed", table=TABLE)
    queue.put(b"", dedup="once")
    refused = signed_in.post(address("purge-jobs", "typed"), data={"typed": "other"})
    assert (refused.status_code, alert_of(refused.text)) == (400, "The name does not match. Nothing was changed.")
    assert queue.put(b"", dedup="once") is None
    signed_in.post(address("purge-jobs", "typed"), data={"typed": "typed"})
    assert queue.put(b"", dedup="once") is not None


def test_large_jobs_are_named_over_several_refreshes_and_purged(client, signed_in):
    queue = client.queue("large", table=TABLE)
    for _ in range(9):
        queue.put(b'{"task": "shop.resize", "args": ["' + b"x" * 8_000_000 + b'"]}')
    pages = [signed_in.get(address("queues", "large")).text for _ in range(3)]
    assert [(page.count("shop.resize"), page.count("name not read yet")) for page in pages] == [(4, 5), (8, 1), (9, 0)]
    done = signed_in.post(address("purge-jobs", "large"), data={"typed": "large"}, follow_redirects=True)
    assert "9 jobs deleted." in done.text


def test_search_that_stops_early_says_so(client, signed_in):
    queue = client.queue("long", table=TABLE)
    for size in (5_000, 5_000, 1):
        queue.put_many([b""] * size, delay_ms=HOUR_MS)
    assert "ready jobs may be missing" in signed_in.get(address("queues", "long")).text
    assert "may be missing" not in signed_in.get(address("queues", "long", state="delayed")).text
    assert "has at least 10,000 waiting jobs" in signed_in.get(address("purge-jobs", "long")).text


def test_viewer_sees_and_changes_only_what_the_token_permits(cluster, client):
    table = "guarded-jobs"
    query = f"?table={table}&name=mail"

    def credential(*arguments):
        done = cluster.cli("credential", *arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout.decode().strip()

    with ExitStack() as stack:
        client.create_table(table, tags=True)
        stack.callback(cluster.cli, "table", "drop", table, "--yes")
        client.queue("mail", table=table).put(b'{"task": "shop.mail"}')
        token = credential("create", "job-reader")
        stack.callback(credential, "drop", "job-reader")
        credential("grant", "job-reader", "read", "--table", table)
        credential("revoke", "anonymous", "--table", table)
        stack.callback(credential, "grant", "anonymous", "admin", "--table", table)
        console = f"{cluster.endpoints()['admin']}/console/"
        web = stack.enter_context(httpx.Client(base_url=console, headers={"sec-fetch-site": "same-origin"}, timeout=60))
        wait_until(lambda: web.post("sign-in", data={"secret": token}).status_code == 303)
        wait_until(lambda: is_refused(client.table(table)))

        assert f"table={table}&amp;name=mail" in web.get("queues").text
        refused = web.post(f"purge-jobs{query}", data={"typed": "mail"})
        assert refused.status_code == 403 and alert_of(refused.text).endswith("Nothing was changed.")
        assert "shop.mail" in web.get(f"queues{query}").text
        reader = stack.enter_context(Client(cluster.endpoints()["gateway"], token=token, timeout_ms=60_000))
        with pytest.raises(PermissionDeniedError):
            reader.queue("mail", table=table).pause()
        assert not reader.queue("mail", table=table).stats().paused

        credential("revoke", "job-reader", "--table", table)
        wait_until(lambda: web.get(f"queues{query}").status_code == 403)
        assert "shop.mail" not in web.get(f"queues{query}").text
        assert table not in web.get("queues").text


def is_refused(table):
    try:
        table.get("any")
    except PermissionDeniedError:
        return True
    return False


def test_queue_shows_its_limits_and_is_paused_and_resumed(client, signed_in):
    queue = client.queue("limited", table=TABLE)
    queue.limit(rate="5/10m", running=1_200)
    queue.put(b"ann")
    page = signed_in.get(address("queues", "limited")).text
    assert all(text in page for text in ("At most 5/10m", "At most 1,200 running", "no consumer", "Pause queue"))
    page = signed_in.post(address("pause-queue", "limited"), follow_redirects=True).text
    assert queue.stats().paused and "Resume queue" in page and "no consumer" not in page
    assert ">paused</span>" in signed_in.get("queues", params={"name": "limited"}).text
    page = signed_in.post(address("resume-queue", "limited"), follow_redirects=True).text
    assert (queue.stats().paused, queue.stats().running_max, "Pause queue" in page) == (False, 1_200, True)


def test_read_only_table_offers_no_change(client, signed_in):
    fill_every_place(client, "frozen", 1)
    client.set_table_options(TABLE, read_only=True)
    try:
        wait_until(lambda: "is read-only" in signed_in.get(address("queues", "frozen", state="dead")).text)
        assert "Redrive" not in signed_in.get(address("queues", "frozen", state="dead")).text
        assert "Pause queue" not in signed_in.get(address("queues", "frozen")).text
        for page in ("redrive-jobs", "pause-queue"):
            refused = signed_in.post(address(page, "frozen"))
            assert refused.status_code == 412 and "is read-only" in refused.text
    finally:
        client.set_table_options(TABLE, read_only=False)
