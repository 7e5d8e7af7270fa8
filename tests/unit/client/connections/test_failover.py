"""Which calls fail over, and when: a silent gateway differs from a slow one. The tests control the clock."""

from unittest.mock import patch

import pytest
from flotta.transport.calls import Kind
from flotta.transport.liveness import TICK_S
from flotta_cluster.health.health_call import CUT_OFF, CUT_OFF_CODE
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from tests.harness.network.http2_peer import Peer, Wired


def sent(wired, *, may_fail_over=True, timeout_s=60):
    call = wired.submit(timeout_s=timeout_s)
    call.may_fail_over = may_fail_over
    wired.settle()
    return call


def drop_packets(wired, seconds):
    for _ in range(round(seconds / TICK_S)):
        wired.now_s += TICK_S
        wired.output()


@pytest.mark.parametrize(
    ("kind", "after_s"), [(Kind.SHORT, 1.4), (Kind.ALONE, 1.4), (Kind.WAITING, 2), (Kind.STREAM, 2)]
)
def test_silence_moves_only_calls_that_can_be_retried(kind, after_s):
    wired = Wired(kind)
    without_id, nearly_over = sent(wired, may_fail_over=False), sent(wired, timeout_s=after_s + 0.2)
    call = sent(wired)
    drop_packets(wired, after_s - TICK_S)
    assert call.failure is None
    drop_packets(wired, TICK_S)
    assert call.failure.is_failover and call.failure.was_sent
    assert without_id.failure is nearly_over.failure is None
    assert not wired.core.is_usable() and not wired.core.ended


@pytest.mark.parametrize("kind", list(Kind))
def test_a_slow_gateway_keeps_its_calls(kind):
    wired = Wired(kind)
    call = sent(wired)
    wired.wait(20)
    assert call.failure is None and wired.core.is_usable()


def test_fast_calls_cause_no_probes():
    wired = Wired()
    for _ in range(20):
        sent(wired)
        wired.wait(TICK_S)
        wired.peer.echo_all()
        wired.settle()
    assert (wired.peer.pings, wired.peer.health_checks) == (0, 1)


def test_other_grpc_servers_get_no_early_pings():
    peer = Peer()
    peer.health_trailers = ()
    wired = Wired(Kind.ALONE, peer)
    wired.start(bytes(1 << 20), timeout_s=60)
    wired.wait(9)
    assert peer.pings == 0


def test_a_pause_of_the_program_is_not_silence():
    wired = Wired()
    call = sent(wired)
    drop_packets(wired, 0.4)
    wired.now_s += 30
    wired.output()
    assert call.failure is None and wired.core.is_usable()


@pytest.mark.parametrize("answers_others", [False, True])
def test_unanswered_health_checks_count_only_without_other_replies(answers_others):
    wired = Wired(Kind.ALONE)
    wired.peer.health_trailers = None
    call = sent(wired)
    for _ in range(4):
        wired.wait(1)
        if answers_others:
            wired.peer.reply(wired.start()[1], b"")
    assert (call.failure is None) == answers_others


def test_a_reset_by_a_proxy_does_not_delay_the_failover_of_other_calls():
    wired = Wired(Kind.ALONE)
    wired.peer.health_trailers = None
    _, stream = wired.start()
    call = sent(wired)
    wired.wait(2.4)
    wired.peer.reset(stream, ErrorCodes.INTERNAL_ERROR)
    wired.wait(1)
    assert call.failure.is_failover


@pytest.mark.parametrize("kind", [Kind.ALONE, Kind.WAITING])
@pytest.mark.parametrize(("failing_s", "fails_over"), [(1.6, False), (4, True)])
def test_health_checks_that_a_proxy_fails_are_unanswered(kind, failing_s, fails_over):
    wired = Wired(kind)
    call = sent(wired)
    with patch.object(wired.peer, "reply", lambda stream, _: wired.peer.reset(stream, ErrorCodes.INTERNAL_ERROR)):
        wired.wait(failing_s)
    wired.wait(5)
    assert (call.failure is not None) == fails_over


def test_a_lock_wait_stays_when_goaway_refuses_its_health_check():
    wired = Wired(Kind.WAITING)
    wired.peer.health_trailers = None
    call = sent(wired)
    wired.wait(1.4)
    wired.peer.go_away(call.stream.number)
    wired.wait(10)
    assert call.failure is None


@pytest.mark.parametrize("has_goaway", [False, True])
def test_slow_calls_follow_another_call_only_if_health_checks_are_impossible(has_goaway):
    wired = Wired(Kind.ALONE)
    without_id = sent(wired, may_fail_over=False)
    call = sent(wired)
    if has_goaway:
        wired.peer.go_away(call.stream.number)
    wired.wait(1)
    assert call.failure is None
    wired.core.suspect()
    wired.wait(TICK_S)
    assert (call.failure is not None) == has_goaway
    assert without_id.failure is None


def test_a_gateway_that_is_cut_off_loses_only_its_slow_calls():
    wired = Wired()
    slow = sent(wired)
    wired.wait(1)
    wired.peer.health_trailers = ((CUT_OFF, "it cannot reach a node"),)
    recent = sent(wired)
    wired.wait(TICK_S)
    assert (slow.failure.details, recent.failure) == ("it cannot reach a node", None)


def test_a_call_in_failover_backoff_leaves_a_cut_off_gateway_later():
    wired = Wired()
    wired.peer.health_trailers = ((CUT_OFF, "it cannot reach a node"),)
    call = sent(wired)
    call.failover_delay_s = 4
    wired.wait(3)
    assert call.failure is None
    wired.wait(2)
    assert call.failure.is_failover


@pytest.mark.parametrize(
    ("trailers", "is_isolated"),
    [
        ({CUT_OFF: "in other words", CUT_OFF_CODE: "isolated"}, True),
        ({CUT_OFF: "in other words", CUT_OFF_CODE: "partial"}, False),
    ],
)
def test_backoff_never_keeps_a_call_at_an_isolated_gateway(trailers, is_isolated):
    """During a long election all gateways report something, so a call can use up its quick failovers."""
    wired = Wired()
    wired.peer.health_trailers = tuple(trailers.items())
    call = sent(wired)
    call.failover_delay_s = 4
    wired.wait(1)
    assert (call.failure is not None) == is_isolated


@pytest.mark.parametrize("may_ping", [True, False])
def test_an_upload_over_a_slow_link_is_not_silence(may_ping):
    """All of the value is in the socket buffer at once, and arrives at 100 KB/s."""
    wired = Wired(Kind.ALONE, Peer(settings={SettingCodes.INITIAL_WINDOW_SIZE: 1 << 24}))
    if not may_ping:
        wired.core.ping_less(1)
    wired.peer.acknowledges = False
    wired.peer.h2.increment_flow_control_window(1 << 24)
    wired.settle()
    call = wired.submit(bytes(1 << 20), timeout_s=60)
    call.may_fail_over = True
    buffered = b""
    for _ in range(60):
        buffered += wired.output()
        wired.now_s += TICK_S
        wired.peer.receive(buffered[:20_000])
        buffered = buffered[20_000:]
        if not may_ping:
            wired.peer.h2.increment_flow_control_window(20_000)
        wired.deliver()
    assert call.failure is None and wired.peer.singles[0].is_half_closed
