"""Takes at a storage node: what the leader plans, what the log checks again, and what wakes a parked take."""

import gc
import tracemalloc

import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.queue_rows import BODY_BYTES_MAX, RANKS_END, TAKE_BYTES, decode_marker
from flotta_cluster.queues.queue_txns import rewrite_txn
from flotta_consensus.api import Rejected, RejectReason, StateCorrupt
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.queues_pb2 import TakeRequest
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_replica.codec import command_encoder, decode_value
from flotta_replica.dedup import row_key
from flotta_storage.core import keys
from flotta_storage.core.index_catalog import IndexSpec
from flotta_storage.core.locking.key_locks import Footprint
from flotta_storage.indexes.build_commands import build_payload, define_payload
from flotta_storage.merge.merge_source import START_HISTORY
from flotta_storage.queues import delay_backlog, pending_marker, queue_rounds, ready_markers, take_plan, take_requests
from flotta_storage.replicas.holds import WritePause
from flotta_storage.requests.connection import Connection

from tests.harness.queues.queue_steps import MAIL, delete, enqueue, job, lease, marker, put
from tests.harness.refusals import code_and_reason
from tests.harness.refusals import refusal_transcript as refusal_transcript
from tests.unit.storage.handler_setup import Silent
from tests.unit.storage.queue_node import (
    ids,
    node_fixture,  # noqa: F401 - a fixture
    response,
)

pytestmark = pytest.mark.slow

OTHER_ATTEMPT = b"\x01" * 16


async def test_jobs_come_by_priority_and_then_by_age(node):
    node.commit(*enqueue(job(1, -100), job(3), job(2)), *enqueue(job(4, 100), delay_ms=5))
    node.wait(5)
    first = node.poll(jobs_max=2)
    assert ids(first) == [job(4, 100), job(2)]
    assert ids(node.poll("b")) == [job(3), job(1, -100)]
    taken = response(first).jobs[0]
    (held,) = node.run(pb.Operation(kind=pb.GET, key=MAIL.held("a", taken.id)))
    assert (taken.token, taken.body, taken.marker.attempts) == (held.version, b"body", 1)


async def test_parked_takes_use_no_budget_log_nothing_and_share_one_entry_in_arrival_order(node):
    node.commit(*(lease(f"c{n}") for n in range(100)))
    node.groups.proposals.clear()
    parked = [node.park(f"c{n}", 1) for n in range(100)]
    node.wait(30_000)
    assert not node.groups.proposals
    node.commit(*enqueue(*map(job, range(60))))
    assert len(node.groups.proposals) == 2
    node.wait(20_000)
    assert list(map(ids, parked)) == [[job(n)] for n in range(60)] + [[]] * 40
    node.wait(take_requests.UNUSED_MS + take_requests.TICK_MS)
    assert not node.due and not node.replicas.histories.listeners


async def test_plain_puts_wake_a_take(node):
    parked = node.park()
    node.run(*(pb.Operation(kind=pb.PUT, epoch=1, **step["put"]) for step in enqueue(job(1))))
    assert ids(parked) == [job(1)]


async def test_a_take_is_woken_although_the_history_has_dropped_the_change(node):
    parked, node.replicas.histories.bytes_max = node.park(), 64
    node.commit(*enqueue(job(1)))
    assert ids(parked) == [job(1)]


async def test_a_delay_counts_from_the_write(node):
    node.commit(*enqueue(job(1), delay_ms=2_500))
    node.wait(1_000)
    parked = node.park()
    assert node.rows(MAIL.pointer()) == {job(1): MAIL.waiting(job(1), node.clock.wall_ms() + 1_500)}
    node.wait(1_499)
    assert not parked
    node.wait(1)
    assert ids(parked) == [job(1)] and not node.rows(MAIL.pointer())


@pytest.mark.parametrize("jump_ms", [-3_600_000, 3_600_000])
async def test_a_clock_jump_neither_releases_nor_strands_a_delayed_job(node, jump_ms):
    node.commit(*enqueue(job(1), delay_ms=5_000))
    parked = node.park()
    node.clock.jump_wall(jump_ms)
    node.wait(4_000)
    assert not parked
    node.wait(2_000)
    assert ids(parked) == [job(1)]


async def test_a_take_reads_no_more_rows_behind_many_jobs(node, monkeypatch):
    node.commit(*enqueue(*map(job, range(600)), delay_ms=99_000), *enqueue(*map(job, range(600, 1_200))))
    assert len(ids(node.poll("b", 590))) == 590, "the delayed jobs do not hold up the ready ones"
    node.poll("b", 1), node.poll("b", 1)
    node.wait(20_000)
    read, header_of = [], take_plan.header_of
    monkeypatch.setattr(take_plan, "header_of", lambda row: read.append(row) or header_of(row))
    assert ids(node.poll(jobs_max=1)) == [job(1_192)]
    assert len(read) < 20


async def test_jobs_of_an_expired_consumer_return_alone_or_die(node):
    node.commit(lease("a", 1_500), *enqueue(job(1), job(2)), *enqueue(job(3), attempts_max=1))
    token = response(node.poll()).jobs[0].token
    parked = node.park("b")
    node.wait(1_000)
    node.commit(lease("a", 1_500))
    node.wait(1_499)
    assert not parked
    node.wait(1)
    (again,) = response(parked).jobs
    assert (again.id, again.marker.attempts, again.token > token) == (job(1), 2, True)
    node.commit(*enqueue(job(0), job(4)))
    assert [ids(node.poll("b")) for _ in range(3)] == [[job(0)], [job(2)], [job(4)]]
    assert decode_marker(node.rows(MAIL.dead())[job(3)]).error == take_plan.LEASE_ENDED
    assert response(node.poll()).lease_lost


async def test_deleting_a_lease_ends_its_take_and_frees_its_jobs(node):
    node.commit(*enqueue(job(1)))
    node.poll()
    own, other = node.park(), node.park("b")
    node.commit(delete(MAIL.lease("a")))
    assert response(own).lease_lost and ids(other) == [job(1)]


async def test_a_lease_that_has_expired_on_an_idle_shard_wins_nothing(node):
    node.commit(lease("a", 500), *enqueue(job(1)))
    node.wait(500)
    assert response(node.poll()).lease_lost and list(node.rows(MAIL.ready())) == [job(1)]


async def test_the_log_checks_marker_and_lease_again(node):
    node.commit(*enqueue(job(1), job(2), job(3)))
    node.before_next_entry(node.txn(delete(MAIL.ready(job(1))), put(MAIL.ready(job(2)), marker(attempts=1))))
    assert [(one.id, one.marker.attempts) for one in response(node.poll(jobs_max=2)).jobs] == [(job(2), 2), (job(3), 1)]
    node.commit(*enqueue(job(4)))
    node.before_next_entry(node.txn(delete(MAIL.lease("b"))))
    assert response(node.poll("b")).lease_lost and not node.rows(MAIL.held("b"))


async def test_a_renewal_that_overtakes_the_recovery_keeps_the_job(node):
    node.commit(lease("a", 500), *enqueue(job(1)))
    node.poll()
    node.before_next_entry(node.txn({"touch": {"key": MAIL.lease("a"), "ttl_ms": 9_000}}))
    node.wait(500)
    assert ids(node.poll("b")) == [] and list(node.rows(MAIL.held("a"))) == [job(1)]


async def test_a_retry_returns_the_jobs_that_are_still_held(node):
    assert ids(node.poll(request_id="r")) == []
    node.commit(*enqueue(job(1), job(2)))
    first = response(node.poll(request_id="r"))
    assert response(node.park(request_id="r")) == first
    node.commit(delete(MAIL.held("a", job(1))), *enqueue(job(3)))
    assert ids(node.park(request_id="r")) == [job(2)]
    assert node.poll(request_id="flotta:1:x")[0].untimely and ids(node.poll()) == [job(3)]


async def test_retries_get_no_large_replies_beyond_the_budget(node):
    node.commit(*enqueue(job(1), body=bytes(50_000)))
    first, connection = response(node.poll(request_id="r")), Connection(node.budget, Silent(), lambda: None)
    node.budget.bytes_max = 40_000
    node.poll(request_id="r", answer=connection.answer)
    assert node.poll(request_id="r")[0].code == Status.RATE_LIMITED
    connection.close()
    assert response(node.poll(request_id="r")) == first


async def test_large_replies_do_not_pile_up_for_a_slow_gateway(node, monkeypatch):
    monkeypatch.setattr("flotta_storage.requests.connection.UNSENT_BYTES_MAX", 40_000)
    node.commit(*enqueue(job(1), job(2), body=bytes(50_000)))
    connection = Connection(node.budget, Silent(), lambda: None)
    node.poll("a", 1, request_id="a", answer=connection.answer)
    node.poll("b", 1, request_id="b", answer=connection.answer)
    with monkeypatch.context() as patch:
        patch.setattr("flotta_storage.queues.queue_rounds.held_jobs", None)  # a refused retry reads no body
        node.poll("b", 1, request_id="b", answer=connection.answer)
    assert [reply.code for reply in connection.take().replies] == [Status.OK, Status.RATE_LIMITED, Status.RATE_LIMITED]
    connection.sent()
    assert ids(node.poll("b", 1, request_id="b")) == [job(2)]


async def test_bodies_are_freed_without_a_garbage_collection(node):
    size = 100_000
    node.commit(*enqueue(*map(job, range(40)), body=bytes(size)))
    gc.collect()
    gc.disable()
    tracemalloc.start()
    try:
        for number in range(30):
            assert ids(node.poll(jobs_max=1)) == [job(number)]
        kept_bytes, _ = tracemalloc.get_traced_memory()
        plans = [item for item in gc.get_objects() if isinstance(item, take_plan.TakePlan)]
    finally:
        tracemalloc.stop()
        gc.enable()
    assert not plans
    assert kept_bytes < 5 * size


async def test_superseded_and_disconnected_takes_win_nothing(node):
    connection = Connection(node.budget, Silent(), lambda: None)
    node.park("b", answer=connection.answer)
    connection.close()
    assert list(map(ids, [node.park(), node.park(), node.park(jobs_max=0)])) == [[], [], []]
    node.commit(*enqueue(job(1)))
    assert not node.rows(MAIL.held())


@pytest.mark.parametrize(("names", "ttl_ms", "stays"), [(1, 0, False), (1, 9_000, True), (2, 0, True)])
async def test_a_take_frees_only_its_own_deduplication_key_without_ttl(node, names, ttl_ms, stays):
    node.commit(*enqueue(job(1), dedup=b"k"), put(MAIL.dedup(b"k"), job(names).encode(), ttl_ms))
    assert ids(node.poll()) == [job(1)] and bool(node.rows(MAIL.dedup())) is stays


async def test_a_take_is_bounded_in_bytes(node):
    node.commit(*enqueue(job(1), job(2), job(3), body=bytes(TAKE_BYTES // 2)))
    node.commit(*enqueue(job(4), body=bytes(BODY_BYTES_MAX)))
    node.commit(*enqueue(job(5), body=bytes(BODY_BYTES_MAX + 1)), *enqueue(job(6)))
    assert [ids(node.poll()) for _ in range(3)] == [[job(1), job(2)], [job(3), job(4)], [job(6)]]
    assert "the limit is" in decode_marker(node.rows(MAIL.dead())[job(5)]).error


async def test_undeliverable_rows_become_dead_letters(node):
    places = MAIL.ready, MAIL.waiting, lambda job_id="": MAIL.held("gone", job_id)
    bad = [put(place(job(n)), b"\xff") for n, place in enumerate(places)]
    ends = b"", b"\0\xff", b"/" + job(3).encode(), b"0" * 900
    bad += [put(prefix + end, marker()) for prefix in (MAIL.ready(), MAIL.waiting(), MAIL.held()) for end in ends]
    bad += [put(MAIL.ready(job(n)), marker(), 99_000) for n in range(10, 400)]  # without bodies
    node.commit(*bad, *enqueue(job(5), attempts=3), *enqueue(job(999)), put(MAIL.prefix + b"t/other"))
    assert ids(node.poll()) == [job(999)]
    dead = node.rows(MAIL.dead())
    assert len(dead) == len(bad) + 1 and all(decode_marker(value).error for value in dead.values())
    assert len(list(node.replica.machine.view().scan(keys.EXPIRY_PREFIX, keys.EXPIRY_END))) == 2, "only the leases"
    assert node.rows(MAIL.prefix + b"t/")


@pytest.mark.parametrize("wait_ms", [0, 9_000])
async def test_a_take_gets_a_job_whose_part_finishes_after_its_arrival(node, wait_ms):
    vote = node.log(node.prepare(*enqueue(job(1)))).vote
    parked = node.park(wait_ms=wait_ms)
    node.wait(100)
    node.finish(vote)
    assert ids(parked) == [job(1)]


@pytest.mark.parametrize("wait_ms", [0, 9_000])
async def test_a_prepared_job_keeps_its_place(node, wait_ms):
    node.commit(*enqueue(job(1), job(3)))
    vote = node.log(node.prepare(*enqueue(job(2)))).vote
    assert ids(node.park(wait_ms=wait_ms)) == [job(1)]
    parked = node.park(wait_ms=wait_ms)
    node.wait(100)
    node.finish(vote)
    assert ids(parked) == [job(2), job(3)]


async def test_an_aborted_job_delays_no_take_further(node):
    node.commit(*enqueue(job(2)))
    node.log(node.prepare(*enqueue(job(1))))
    parked = node.park()
    assert not parked
    node.finish()
    assert ids(parked) == [job(2)]


async def test_an_undecided_job_delays_takes_only_once(node):
    node.commit(*enqueue(job(2), job(3)))
    node.log(node.prepare(*enqueue(job(1))))
    parked = node.park(jobs_max=1)
    node.wait(pending_marker.FINISH_MS_MAX - 1)
    assert not parked
    node.wait(1)
    assert ids(parked) == [job(2)]
    vote = node.log(node.prepare(*enqueue(job(4, 100)), attempt_id=OTHER_ATTEMPT)).vote
    parked = node.park()
    node.finish(vote, attempt_id=OTHER_ATTEMPT)
    assert ids(parked) == [job(4, 100), job(3)]


@pytest.mark.parametrize("is_planned", [False, True])
@pytest.mark.parametrize("key", [MAIL.ready(job(1)), MAIL.waiting(job(1)), MAIL.held("gone", job(1))])
async def test_a_locked_marker_is_skipped_until_its_part_aborts(node, key, is_planned):
    node.commit(put(key, marker()), put(MAIL.body(job(1))), *enqueue(job(2)))
    (node.before_next_entry if is_planned else node.log)(node.prepare(delete(key)))
    assert ids(node.poll()) == [job(2)]
    node.groups.proposals.clear()
    parked, polled = node.park(), node.poll("b")
    node.wait(3_000)
    assert not parked and not node.groups.proposals and ids(polled) == []
    node.finish()
    assert ids(parked) == [job(1)]


async def test_the_source_of_a_merge_notes_the_markers_and_the_request_id(node):
    node.commit(*enqueue(job(1)))
    node.log(command_encoder(START_HISTORY, 1)(0, b""))
    assert ids(node.poll(request_id="r")) == [job(1)]
    notes = node.replica.machine.view().scan(keys.CHANGE_PREFIX, keys.CHANGE_END)
    markers = map(keys.data_key, (MAIL.ready(job(1)), MAIL.held("a", job(1))))
    assert [decode_value(note)[0] for _, note in notes] == [*markers, row_key(b"g1", MAIL.lease("a"), b"r")]


async def test_watchers_see_only_the_net_change_of_a_take(node):
    before = node.commit(*enqueue(job(1), delay_ms=1)).revision
    node.wait(1)
    node.poll()
    wanted = {"after": before, "shard_count": 1, "bytes_max": 999}
    (change,) = pb.ShardChanges.FromString(node.run(pb.Operation(kind=pb.CHANGES, changes=wanted))[0].value).changes
    assert {row.key: row.deleted for row in change.rows} == {MAIL.waiting(job(1)): True, MAIL.held("a", job(1)): False}


async def test_a_strict_snapshot_pauses_takes(node):
    node.commit(*enqueue(job(1)))
    node.replica.holds.pause = WritePause(0, lambda view: None)
    polled = node.poll()
    node.wait(100)
    assert not polled
    node.replica.holds.pause = None
    node.wait(100)
    assert ids(polled) == [job(1)]


async def test_consumers_can_drain_a_full_disk(node):
    node.commit(*enqueue(job(1)))
    node.handler.no_puts = "the disk is nearly full"
    assert node.commit(lease("c"), {"touch": {"key": MAIL.lease("a"), "ttl_ms": 9}}).code == Status.OK
    (taken,) = response(node.poll("c")).jobs
    for version, code in ((0, Status.RATE_LIMITED), (taken.token, Status.OK)):
        rewrite = rewrite_txn(MAIL.held("c", job(1)), version, marker()).SerializeToString()
        assert node.run(pb.Operation(kind=pb.TXN, key=MAIL.prefix, value=rewrite))[0].code == code
    assert node.commit(delete(MAIL.held("c", job(1))), put(MAIL.waiting(job(1)), marker())).code == Status.OK
    for step in (*enqueue(job(2)), put(MAIL.lease("d"), b"value", 9), lease("d", 0), {"add": {"key": b"n"}}):
        assert code_and_reason(node.commit(lease("c"), step)) == (Status.RATE_LIMITED, ErrorReason.DISK_FULL)


async def test_a_take_maintains_indexes_and_refuses_unique_ones(node):
    spec = IndexSpec(1, "tag", False, (("$tag", 1, b""),))
    node.log(define_payload(1, [spec]), build_payload(0, 1))
    node.commit(*enqueue(job(1)))
    assert ids(node.poll()) == [job(1)]
    view = node.replica.machine.view()
    entries = [entry for entry, _ in view.scan(keys.ENTRY_PREFIX, keys.ENTRY_END)]
    assert entries == sorted(spec.entries(list(view.scan(keys.DATA_PREFIX, keys.DATA_END))))
    node.log(define_payload(2, [IndexSpec(2, "unique", True, (("name", 1, b""),))]))
    assert code_and_reason(node.poll()[0]) == (Status.PRECONDITION_FAILED, ErrorReason.INDEX_CONFLICT)


@pytest.mark.parametrize(
    ("event", "code"),
    [
        (lambda node: node.takes.close(), Status.UNAVAILABLE),
        (lambda node: node.replicas.remove(100), Status.SHARD_MOVED),
        (lambda node: node.takes.role_changed(node.groups.role(100)), Status.NOT_LEADER),
    ],
)
async def test_a_parked_take_is_sent_elsewhere_at_once(node, event, code):
    parked, node.groups.leads = node.park(), code != Status.NOT_LEADER
    event(node)
    node.end_turn()
    assert [reply.code for reply in parked] == [code]


async def test_rejected_upkeep_is_not_proposed_in_a_loop(node):
    node.commit(*enqueue(job(1), delay_ms=9))
    node.groups.outcome = Rejected(RejectReason.OVERLOADED, 0)
    assert node.park()[0].code == Status.RATE_LIMITED


async def test_corrupt_rows_fail_the_take_but_not_the_node(node, monkeypatch):
    def corrupt(*_):
        raise StateCorrupt("a block is corrupt")

    monkeypatch.setattr(take_plan.TakePlan, "_scan", corrupt)
    assert code_and_reason(node.park()[0]) == (Status.INTERNAL, ErrorReason.CORRUPT)


async def test_invalid_and_excess_takes_are_refused(node, monkeypatch):
    for field, value in (("queue", ""), ("queue", "a}b"), ("consumer", "a/b"), ("jobs_max", 1_001)):
        (reply,) = node.poll(**{field: value})
        assert reply.code == Status.INVALID_ARGUMENT and reply.message.startswith(field)
    assert node.poll(queue="other")[0].message.startswith("key")
    assert node.poll(request_id="r" * 257)[0].message.startswith("request_id")
    assert node.run(pb.Operation(kind=pb.TAKE, value=b"\xff"))[0].message == "take is malformed"
    monkeypatch.setattr(take_requests, "TAKES_MAX", 1)
    assert not node.park() and node.park("b")[0].code == Status.RATE_LIMITED


@pytest.fixture
def small_plans(monkeypatch):
    monkeypatch.setattr(take_plan, "UPKEEP_MOVES_MAX", 4)
    monkeypatch.setattr(delay_backlog, "SURVEY_ROWS", 20)
    monkeypatch.setattr(delay_backlog, "LISTED_MAX", 6)


def unsorted(node):
    return node.rows(MAIL.waiting() + b"0" * 16)


def slow_down_entries(node, entry_ms):
    """Each entry then commits in a timer."""
    propose = node.groups.propose_many_with

    def propose_later(*arguments):
        node.due.append((node.groups.now_ms() + entry_ms, lambda: propose(*arguments)))

    node.groups.propose_many_with = propose_later


@pytest.mark.usefixtures("small_plans")
@pytest.mark.parametrize("due_count", [1, 30])
async def test_due_jobs_behind_a_backlog_keep_their_place(node, due_count):
    due = [job(number) for number in range(500, 500 + due_count)]
    node.commit(*enqueue(*map(job, range(200)), delay_ms=86_400_000), *enqueue(job(999)))
    node.commit(*enqueue(*due, delay_ms=5))
    node.wait(5)
    assert ids(node.poll(jobs_max=100)) == [*due, job(999)]
    assert not unsorted(node), "the backlog moves on without a take"


@pytest.mark.usefixtures("small_plans")
async def test_retry_during_a_backlog_needs_no_second_survey(node):
    node.commit(*enqueue(*map(job, range(200)), delay_ms=86_400_000), *enqueue(job(501), job(502)))
    slow_down_entries(node, 10)
    first = node.poll(jobs_max=1)
    node.wait(120)
    assert ids(first) == [job(501)]
    retry = Txn(success=[delete(MAIL.held("a", job(501))), put(MAIL.waiting(job(501)), marker(delay_ms=20))])
    node.handler.handle(
        [pb.Operation(kind=pb.TXN, shard_id="shard-0", key=MAIL.prefix, value=retry.SerializeToString())], node.into([])
    )
    node.wait(30)
    second = node.poll(jobs_max=1)
    node.wait(20)
    assert ids(second) == [job(501)]
    assert len(unsorted(node)) > 100
    node.wait(1_000)
    assert not unsorted(node)


@pytest.mark.usefixtures("small_plans")
@pytest.mark.parametrize(
    "place", [lambda job_id: MAIL.waiting(job_id, RANKS_END), lambda job_id: MAIL.held("gone", job_id)]
)
async def test_priority_holds_among_more_jobs_than_one_entry_releases(node, place):
    node.commit(*(step for n in range(30) for step in (put(MAIL.body(job(n))), put(place(job(n)), marker()))))
    last = (
        MAIL.waiting(job(99, 5), RANKS_END + 1)
        if place(job(0)).startswith(MAIL.waiting())
        else MAIL.held("lost", job(99, 5))
    )
    node.commit(put(MAIL.body(job(99, 5))), put(last, marker()))
    assert ids(node.poll(jobs_max=1)) == [job(99, 5)]


@pytest.mark.usefixtures("small_plans")
async def test_takes_resume_while_a_long_backlog_moves(node):
    node.commit(*enqueue(*map(job, range(400)), delay_ms=86_400_000), *enqueue(job(500)))
    node.commit(*enqueue(job(501), delay_ms=1))
    slow_down_entries(node, 500)
    first = node.poll()
    node.wait(queue_rounds.CATCH_UP_MS + 500)
    assert ids(first) == [job(500)]
    second = node.poll()
    node.wait(5_000)
    assert not second, "a poll must not end while a due job may be unmoved"
    node.wait(2_000)
    assert ids(second) == [job(501)]
    node.wait(60_000)
    assert not unsorted(node)


@pytest.mark.usefixtures("small_plans")
async def test_poll_that_cannot_catch_up_is_refused(node):
    node.commit(*enqueue(*map(job, range(400)), delay_ms=86_400_000))
    slow_down_entries(node, 10_000)
    polled = node.poll()
    node.wait(60_000)
    assert [reply.code for reply in polled] == [Status.RATE_LIMITED]
    node.takes.close()
    node.wait(10_000)


async def test_take_claims_a_deduplication_row_that_transactions_share(node):
    node.commit(*enqueue(job(1), dedup=b"k"), put(MAIL.dedup(b"k"), job(1).encode()))
    vote = node.log(node.prepare(put(b"{mail}order"), compares=[{"key": MAIL.dedup(b"k")}])).vote
    parked = node.park()
    assert not parked
    assert node.shards.parking.is_claimed(node.replica, Footprint([MAIL.dedup(b"k")]), 0)
    node.finish(vote)
    assert ids(parked) == [job(1)]


@pytest.fixture(name="busy")
def busy_fixture(node):
    """A node that has served a take, and has been deposed without knowing it: its barriers fail."""
    assert ids(node.poll()) == []
    node.groups.barriers.clear()
    node.groups.read_outcome = Rejected(RejectReason.NOT_LEADER)
    return node


async def test_a_take_that_wins_jobs_needs_no_barrier(busy):
    parked = busy.park("b")
    busy.commit(*enqueue(job(1), job(2)))
    busy.commit(*enqueue(job(3)))
    assert ids(parked) == [job(1), job(2)]
    assert ids(busy.park()) == [job(3)]
    assert not busy.groups.barriers


async def test_take_waits_for_a_barrier_if_the_leader_cannot_catch_up(busy):
    busy.commit(*enqueue(job(1)))
    busy.groups.catch_up = lambda *groups: False
    busy.groups.read_outcome = None
    busy.groups.on_barrier = lambda: busy.log(busy.txn(*enqueue(job(2, 100))))
    assert ids(busy.park(jobs_max=1)) == [job(2, 100)]


async def test_a_wait_ends_empty_only_after_a_barrier(busy):
    refused = busy.park(wait_ms=100)
    busy.wait(100)
    assert [reply.code for reply in refused] == [Status.NOT_LEADER]
    busy.groups.read_outcome = None
    busy.groups.on_barrier = lambda: busy.log(busy.txn(*enqueue(job(1))))
    served = busy.park(wait_ms=100)
    busy.wait(100)
    assert ids(served) == [job(1)]


async def test_a_lost_lease_and_a_retry_are_answered_only_after_a_barrier(busy):
    assert [reply.code for reply in busy.park("unknown")] == [Status.NOT_LEADER]
    busy.commit(*enqueue(job(1)))
    assert ids(busy.park(request_id="first")) == [job(1)]
    assert [reply.code for reply in busy.park(request_id="first")] == [Status.NOT_LEADER]


async def test_a_new_leader_plans_a_take_only_after_a_barrier(busy):
    busy.commit(*enqueue(job(1)))
    busy.groups.term += 2
    busy.groups.read_outcome = None
    busy.groups.on_barrier = lambda: busy.log(busy.txn(*enqueue(job(2, 100))))
    assert ids(busy.park(jobs_max=1)) == [job(2, 100)]


async def test_a_take_of_another_epoch_joins_no_queue(busy):
    value = TakeRequest(queue="mail", consumer="a", jobs_max=1, wait_ms=100).SerializeToString()
    (reply,) = busy.run(pb.Operation(kind=pb.TAKE, epoch=9, key=MAIL.lease("a"), value=value))
    assert reply.code == Status.SHARD_MOVED


async def test_a_short_queue_is_planned_without_a_scan(node, monkeypatch):
    node.commit(*enqueue(job(4)))
    assert ids(node.poll()) == [job(4)]
    monkeypatch.setattr(ready_markers, "data_bounds", None)  # a scan would fail
    node.commit(*enqueue(job(3), job(1), job(2)))
    node.commit(delete(MAIL.ready(job(2))))
    assert ids(node.poll(jobs_max=1)) == [job(1)]
    assert ids(node.poll()) == [job(3)]


@pytest.mark.parametrize(("count", "error"), [(ready_markers.KNOWN_ROWS_MAX + 1, ""), (2, "x" * 1_000)])
async def test_a_queue_that_outgrows_the_memory_loses_no_job(node, count, error):
    assert ids(node.poll()) == []
    jobs = [job(number) for number in range(count)]
    node.commit(*enqueue(*jobs, error=error))
    assert ids(node.poll(jobs_max=1)) == jobs[:1]
    assert ids(node.poll(jobs_max=1_000)) == jobs[1:]
