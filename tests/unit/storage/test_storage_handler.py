"""The request handler over a scripted Raft host: what is asked of the host, and what each outcome becomes."""

from __future__ import annotations

import itertools

import pytest
from flotta_cluster.requests.request_limits import TTL_MS_MAX
from flotta_consensus.api import (
    Committed,
    Outcome,
    Rejected,
    RejectReason,
    Unknown,
)
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.kvdb import coordinator_pb2, gateway_pb2
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_storage.cluster.map_model import MapModel
from flotta_storage.core.limits import TableRule
from flotta_storage.deletion.expire_command import EXPIRE_ROWS_MAX

from tests.unit.storage.handler_setup import Setup, get, put


def test_frame_needs_one_proposal_call_barrier_and_multi_get() -> None:
    setup = Setup()
    assert [one.code for one in setup.run(*(put(b"%d" % n) for n in range(30)))] == [Status.OK] * 30
    assert [count for count, _ in setup.groups.proposals] == [30]
    assert [one.value for one in setup.run(*(get(b"%d" % n) for n in range(30)))] == [b"v"] * 30
    assert len(setup.groups.barriers) == 1
    assert (setup.budget.requests, setup.budget.bytes) == (0, 0)


def test_reads_of_several_frames_of_a_turn_share_a_barrier() -> None:
    setup = Setup()
    results: list[pb.Reply] = []
    for call in range(5):
        request = get()
        request.call, request.shard_id = call, "shard-0"
        setup.handler.handle([request], setup.into(results))
    assert results == []
    setup.turn.pop()()
    assert len(setup.groups.barriers) == 1
    assert sorted(one.call for one in results) == list(range(5))


def test_requests_keep_their_own_deadlines() -> None:
    setup = Setup()
    setup.run(put(deadline_ms=100), put(), put(deadline_ms=120), put(deadline_ms=10_000_000))
    timeouts = {timeout: count for count, timeout in setup.groups.proposals}
    assert sorted(timeouts.values()) == [1, 1, 2]
    assert [120 <= timeout <= 256 for timeout in sorted(timeouts)] == [True, False, False]
    assert max(timeouts) <= 60_000 + 128


@pytest.mark.parametrize(
    ("outcome", "code"),
    [
        (Unknown("deadline"), Status.TIMEOUT),
        (Rejected(RejectReason.NOT_LEADER, 2 << 32 | 1), Status.NOT_LEADER),
        (Rejected(RejectReason.NO_LEADER), Status.NOT_LEADER),
        (Rejected(RejectReason.LOST), Status.NOT_LEADER),
        (Rejected(RejectReason.UNKNOWN_GROUP), Status.SHARD_MOVED),
        (Rejected(RejectReason.OVERLOADED), Status.RATE_LIMITED),
        (Rejected(RejectReason.CLOSED), Status.UNAVAILABLE),
        (Rejected(RejectReason.INVALID), Status.UNAVAILABLE),
    ],
)
def test_only_timeouts_report_an_unknown_outcome(outcome: Outcome, code: int) -> None:
    setup = Setup()
    setup.groups.outcome = outcome
    setup.groups.read_outcome = outcome if not isinstance(outcome, Committed) else None
    write, read = setup.run(put(), get())
    assert (write.code, read.code) == (code, code)
    assert ("may have happened" in write.message) is (code == Status.TIMEOUT)
    if outcome == Rejected(RejectReason.NOT_LEADER, 2 << 32 | 1):
        assert write.leader_hint == "host-2:1"
    assert (setup.budget.requests, setup.budget.bytes) == (0, 0)


def test_a_follower_takes_no_writes_and_serves_reads() -> None:
    setup = Setup()
    setup.groups.leads = False
    write, read = setup.run(put(), get())
    assert (write.code, write.leader_hint) == (Status.NOT_LEADER, "host-2:1")
    assert setup.groups.proposals == []
    assert read.code == Status.NOT_FOUND


def test_an_unknown_shard_is_moved_with_a_hint() -> None:
    setup = Setup()
    known, unknown = setup.run(get(shard_id="shard-9"), get(shard_id="shard-77"))
    assert (known.code, known.new_node_hint, known.shard_id) == (Status.SHARD_MOVED, "host-2:1", "shard-9")
    assert (unknown.code, unknown.new_node_hint) == (Status.SHARD_MOVED, "")


def test_table_rules_are_enforced_on_writes() -> None:
    setup = Setup()
    setup.run(put())
    setup.rule(coordinator_pb2.TableOptions(read_only=True))
    setup.groups.leads = False
    *writes, read = setup.run(put(), put(b"other", b"x" * 65), pb.Operation(kind=pb.DELETE, key=b"k"), get())
    for write in writes:
        assert (write.code, write.message) == (Status.PRECONDITION_FAILED, "table default is read-only")
    assert read.value == b"v"
    setup.groups.leads = True
    setup.rule(coordinator_pb2.TableOptions(value_bytes_max=2))
    fits, large = setup.run(put(value=b"12"), put(value=b"123"))
    assert (fits.code, large.code) == (Status.OK, Status.PAYLOAD_TOO_LARGE)
    assert large.message == "value has 3 bytes, the limit of table default is 2"
    setup.rule(coordinator_pb2.TableOptions(value_bytes_max=1_000))
    assert setup.run(put(value=b"x" * 65))[0].message == "value has 65 bytes, the limit is 64", "the node's own"
    setup.rule(coordinator_pb2.TableOptions())
    assert setup.run(put(value=b"123"))[0].code == Status.OK


def test_older_map_does_not_undo_rules_after_a_restart() -> None:
    model = MapModel()
    model.rules, model.rules_version = {"default": TableRule("default", read_only=True)}, 9
    for version, is_ruled in ((5, True), (8, True), (9, False)):
        model.take(model.map.with_state(coordinator_pb2.ClusterState(map_version=version, cluster_id="c")))
        assert bool(model.rules) is is_ruled


def test_an_overdue_row_is_expired_before_a_strong_read_is_answered() -> None:
    setup = Setup()
    setup.run(put(ttl_ms=1_000))
    assert setup.run(get())[0].code == Status.OK
    setup.clock.advance(1_000)
    eventual = get(consistency=gateway_pb2.EVENTUAL)
    assert setup.run(eventual)[0].code == Status.OK, "group time has not moved yet"
    setup.groups.leads = False
    assert setup.run(get())[0].code == Status.NOT_LEADER
    setup.groups.leads = True
    before = len(setup.groups.proposals)
    assert setup.run(get())[0].code == Status.NOT_FOUND
    assert len(setup.groups.proposals) == before + 1
    assert setup.groups.machine.group_time_ms() == setup.clock.wall_ms()
    assert setup.run(get())[0].code == Status.NOT_FOUND
    assert len(setup.groups.proposals) == before + 1
    assert setup.run(get(consistency=gateway_pb2.EVENTUAL))[0].code == Status.NOT_FOUND


def test_more_overdue_reads_than_one_sweep_takes_are_all_answered() -> None:
    setup = Setup(requests_max=2 * EXPIRE_ROWS_MAX, bytes_max=16 << 20)
    setup.run(put(ttl_ms=1_000))
    setup.clock.advance(1_000)
    answers = setup.run(*(get() for _ in range(EXPIRE_ROWS_MAX + 1)))
    assert len(answers) == EXPIRE_ROWS_MAX + 1
    assert {answer.code for answer in answers} == {Status.NOT_FOUND}


def hear(setup: Setup, *behind_ms: int) -> None:
    """Peers say what their clocks show: this much less than the node's."""
    for number, behind in enumerate(behind_ms):
        setup.peers.heard(number, setup.clock.wall_ms() - behind, setup.clock.monotonic_ms())


def test_leader_with_a_skewed_clock_uses_peer_time() -> None:
    """If group time stalled, writes with request ids would soon be refused."""
    setup = Setup()
    machine = setup.groups.machine
    hear(setup, 0, 0)
    (written,) = setup.run(put(ttl_ms=1_000))
    stamped_ms = machine.group_time_ms()
    assert stamped_ms == setup.clock.wall_ms()
    setup.clock.advance(5)
    setup.clock.jump_wall(3_600_000)
    assert setup.run(put(b"other"))[0].code == Status.OK
    assert machine.group_time_ms() == stamped_ms + 5, "group time advances"
    proposals = len(setup.groups.proposals)
    value = setup.run(get())[0]
    assert (value.code, value.version) == (Status.OK, written.version), "overdue only by the clock that is wrong"
    assert len(setup.groups.proposals) == proposals
    assert setup.stamps.now_ms() == stamped_ms + 5
    assert "more than 500 ms" in setup.stamps.problem
    setup.clock.jump_wall(-3_600_000)
    setup.clock.advance(1_000)
    assert setup.run(get())[0].code == Status.NOT_FOUND, "in bounds again, it is overdue and expired first"
    assert machine.group_time_ms() == setup.clock.wall_ms()
    assert setup.stamps.problem == ""


def test_a_change_of_the_clock_is_logged_once(capsys: pytest.CaptureFixture[str]) -> None:
    setup = Setup()
    hear(setup, 501, 501, 0)
    for _ in range(3):
        assert setup.stamps.now_ms() == setup.clock.wall_ms() - 501
    hear(setup, 500, 500, 0)
    for _ in range(3):
        assert setup.stamps.now_ms() == setup.clock.wall_ms() - 500
    said = capsys.readouterr()
    assert (said.out + said.err).count("whose time is used") == 1
    assert (said.out + said.err).count("agrees with most peers again") == 1


def test_earlier_of_two_disagreeing_clocks_wins() -> None:
    setup = Setup()
    hear(setup, 3_600_000)
    assert setup.stamps.now_ms() == setup.clock.wall_ms() - 3_600_000
    hear(setup, -3_600_000)
    assert setup.stamps.now_ms() == setup.clock.wall_ms()
    assert setup.stamps.notice().endswith("it is 3600.0 s behind; run NTP on that machine")


def test_shard_ahead_of_the_clocks_accepts_writes_and_honours_ttls() -> None:
    """All clocks were two hours ahead at the start, and were set right."""
    setup = Setup()
    machine = setup.groups.machine
    setup.run(put(b"before"))
    for _ in range(2):
        setup.run(get())  # a look at the shard's time, as nodes take several a second
        setup.clock.advance(30_000)
    setup.run(get())
    setup.clock.jump_wall(-7_200_000)
    setup.clock.advance(60_000)
    assert setup.run(put(ttl_ms=1_000))[0].code == Status.OK
    assert machine.group_time_ms() == setup.clock.wall_ms() + 7_200_000, "as much has passed as by any clock"
    setup.clock.advance(999)
    assert setup.run(get())[0].code == Status.OK
    setup.clock.advance(1)
    assert setup.run(get())[0].code == Status.NOT_FOUND


def test_reverted_jump_of_all_clocks_changes_nothing() -> None:
    setup = Setup()
    setup.run(put(ttl_ms=60_000))
    setup.clock.jump_wall(8 * 3_600_000)
    setup.clock.advance(5_000)
    assert setup.run(put(b"other"))[0].code == setup.run(get())[0].code == Status.OK
    setup.clock.jump_wall(-8 * 3_600_000)
    assert setup.groups.machine.group_time_ms() == setup.clock.wall_ms()


@pytest.mark.parametrize(("off_ms", "said"), [(70_000, "70 s from now"), (-540_000, "540 s ago")])
def test_reply_to_an_untimely_write_includes_the_shard_time(off_ms: int, said: str) -> None:
    setup = Setup()
    now_ms = setup.clock.wall_ms()
    refused = setup.run(put(request_id=f"flotta:{now_ms + off_ms}:s1"))[0]
    assert (refused.code, refused.untimely, refused.time_ms) == (Status.INVALID_ARGUMENT, True, now_ms)
    assert said in refused.message and "request_id" not in refused.message
    done = setup.run(put(request_id=f"flotta:{refused.time_ms}:s2"))[0]
    assert (done.code, done.untimely, done.time_ms) == (Status.OK, False, now_ms)
    assert setup.run(put())[0].time_ms == 0, "who asks for no id needs no time"


def test_weak_reads_skip_the_barrier_if_state_is_fresh_enough() -> None:
    setup = Setup()
    (written,) = setup.run(put())
    eventual = gateway_pb2.EVENTUAL
    session = {"consistency": eventual, "read_mode": gateway_pb2.READ_YOUR_WRITES}
    assert setup.run(get(consistency=eventual))[0].guarantee == pb.ANY
    assert setup.run(get(**session, session_revision=written.revision))[0].guarantee == pb.SESSION
    assert setup.groups.barriers == []
    setup.run(get(**session, session_revision=written.revision + 1))
    assert len(setup.groups.barriers) == 1
    setup.run(get(consistency=eventual, max_staleness_ms=50))
    assert len(setup.groups.barriers) == 2, "nothing is known to be fresh"
    setup.groups.fresh = setup.clock.monotonic_ms()
    setup.clock.advance(50)
    assert setup.run(get(consistency=eventual, max_staleness_ms=50))[0].guarantee == pb.BOUNDED
    assert len(setup.groups.barriers) == 2
    setup.clock.advance(1)
    setup.run(get(consistency=eventual, max_staleness_ms=50))
    assert len(setup.groups.barriers) == 3


def test_unreached_session_revision_is_refused_after_a_barrier() -> None:
    """An answer would promise that the session's own writes are in it."""
    setup = Setup()
    (written,) = setup.run(put())
    session = {"consistency": gateway_pb2.EVENTUAL, "read_mode": gateway_pb2.READ_YOUR_WRITES}
    for key in (b"k", b"absent"):
        (reply,) = setup.run(get(key, **session, session_revision=written.revision + 1))
        assert (reply.code, reply.value) == (Status.PRECONDITION_FAILED, b"")
        assert f"session_revision is {written.revision + 1}" in reply.message and str(written.revision) in reply.message
    assert len(setup.groups.barriers) == 2
    assert setup.budget.requests == 0


def test_a_session_read_is_answered_once_the_barrier_brought_its_revision() -> None:
    """A follower that lags: the revision is there when the barrier has completed, so it is no error."""
    setup = Setup()
    (first,) = setup.run(put())
    newer = put(value=b"newer", shard_id="shard-0")
    setup.groups.on_barrier = lambda: setup.handler.handle([newer], setup.into([]))
    session = {"consistency": gateway_pb2.EVENTUAL, "read_mode": gateway_pb2.READ_YOUR_WRITES}
    (reply,) = setup.run(get(**session, session_revision=first.revision + 1))
    assert (reply.code, reply.value, reply.guarantee) == (Status.OK, b"newer", pb.SESSION)


@pytest.mark.parametrize(
    ("leads", "lag_entries", "code"),
    [(False, 10_000, Status.NOT_FOUND), (False, 10_001, Status.UNAVAILABLE), (True, 10_001, Status.NOT_FOUND)],
)
def test_a_follower_far_behind_refuses_bounded_reads(leads: bool, lag_entries: int, code: int) -> None:
    setup = Setup()
    setup.groups.leads, setup.groups.lag_entries = leads, lag_entries
    assert setup.run(get(consistency=gateway_pb2.EVENTUAL, max_staleness_ms=50))[0].code == code
    assert setup.run(get(consistency=gateway_pb2.EVENTUAL))[0].code == Status.NOT_FOUND
    assert setup.budget.requests == 0


def test_overload_is_refused_at_admission() -> None:
    setup = Setup(requests_max=3)
    codes = [one.code for one in setup.run(*(put(b"%d" % n) for n in range(5)))]
    assert codes == [Status.OK] * 3 + [Status.RATE_LIMITED] * 2
    assert setup.budget.requests == 0
    small = Setup(bytes_max=700)
    answers = small.run(put(b"a", b"v" * 64), put(b"b", b"v" * 64), put(b"c", b"v" * 64))
    assert [answer.code for answer in answers] == [Status.OK, Status.OK, Status.RATE_LIMITED]
    small.budget.answered(0, 0, 10_000)  # a client that does not read its answers
    assert small.run(get(b"a"))[0].code == Status.RATE_LIMITED
    small.budget.sent(10_000)
    assert small.run(get(b"a"))[0].code == Status.OK


def test_duplicate_call_numbers_do_not_skew_the_budget() -> None:
    setup = Setup()
    first, second = put(b"a"), put(b"bb")
    first.shard_id = second.shard_id = "shard-0"
    results: list[pb.Reply] = []
    setup.handler.handle([first, second], setup.into(results))
    assert len(results) == 2
    assert (setup.budget.requests, setup.budget.bytes) == (0, 0)


def test_a_detached_handler_says_that_nothing_happened() -> None:
    setup = Setup()
    setup.handler.detach()
    assert [one.code for one in setup.run(put(), get())] == [Status.UNAVAILABLE] * 2
    assert setup.groups.proposals == []


def test_conflicting_write_options_are_refused() -> None:
    setup, refused = Setup(), 0
    terms = itertools.product(
        (pb.PUT, pb.DELETE), (b"", b"v"), (0, 900, TTL_MS_MAX + 1), (0, 7), (False, True), ("", "id", "i" * 257)
    )
    for number, (kind, value, ttl_ms, version, is_new, prefix) in enumerate(terms):
        request_id = prefix and f"{prefix}{number}"
        given = {"ttl_ms": ttl_ms, "if_version_equals": version, "if_not_exists": is_new, "request_id": request_id}
        write = pb.Operation(kind=kind, key=b"k", value=value, shard_id="shard-0", **given)
        (reply,) = setup.run(write)
        conflicts = (value or ttl_ms or is_new) if kind == pb.DELETE else (ttl_ms > TTL_MS_MAX or (version and is_new))
        is_invalid = bool(conflicts) or len(request_id) > 256
        assert (reply.code == Status.INVALID_ARGUMENT) == is_invalid, write
        refused += is_invalid
    assert 20 < refused < 130


def test_values_over_the_limit_are_too_large() -> None:
    setup = Setup()
    fits, large = setup.run(put(value=b"v" * 64), put(value=b"v" * 65))
    assert fits.code == Status.OK
    assert (large.code, large.message) == (Status.PAYLOAD_TOO_LARGE, "value has 65 bytes, the limit is 64")


async def test_requests_with_a_sampled_trace_context_leave_a_span() -> None:
    setup = Setup()
    trace, parent = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
    sampled = f"00-{trace}-{parent}-01"
    setup.run(put(traceparent=sampled), get(b"absent", traceparent=sampled), get(traceparent="nonsense"), get())
    spans = setup.spans.get_finished_spans()
    outcomes = {(span.name.rpartition("/")[2], span.status.description) for span in spans}
    assert outcomes == {("Put", None), ("Get", "NOT_FOUND")}
    assert {(span.context.trace_id, span.parent.span_id) for span in spans} == {(int(trace, 16), int(parent, 16))}


def test_clocks_are_compared_once_a_frame_and_only_for_writes() -> None:
    setup = Setup()
    looks: list[int] = []
    walls_ms = setup.peers.walls_ms
    setup.peers.walls_ms = lambda at_ms: looks.append(at_ms) or walls_ms(at_ms)  # type: ignore[method-assign,func-returns-value]
    writes = [pb.Operation(kind=pb.PUT, key=b"key-%d" % n, value=b"1", deadline_ms=n * 1_000) for n in (1, 2, 3)]
    assert [reply.code for reply in setup.run(*writes)] == [Status.OK] * 3
    assert len(setup.groups.proposals) == 3
    assert len(looks) == 1
    read = pb.Operation(kind=pb.GET, key=b"key-1", consistency=gateway_pb2.EVENTUAL)
    setup.run(read)
    setup.run(*writes)
    assert len(looks) == 2


def test_nearly_full_disk_allows_deletes_and_reads_but_not_puts() -> None:
    setup = Setup()
    (written, _) = setup.run(put(b"k"), put(b"old"))
    setup.handler.no_puts = "the disk is nearly full"
    refused, read, deleted = setup.run(put(b"new"), get(b"k"), pb.Operation(kind=pb.DELETE, key=b"old"))
    assert written.code == read.code == deleted.code == Status.OK
    assert (refused.code, refused.message) == (Status.RATE_LIMITED, "the disk is nearly full")
    assert refused.retry_after_ms > 1_000 and setup.budget.requests == 0
    setup.handler.no_puts = ""
    assert setup.run(put(b"new"))[0].code == Status.OK
