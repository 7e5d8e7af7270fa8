"""The path of a request through Python: from a face to a storage node, perhaps to further ones, and back with an
answer. A write or transaction on a mirror may go to the mirror's source instead (`dispatch/forwarding.py`). The native
router does most simple requests without this (`fast_path_requests.py`), and hands over those that it cannot complete.

`submit` takes the requests of a turn and finds their shards in one pass over the map. `Intake` checks each once.
`_advance` takes each step of one request; its docstring says what happens when the map is old. `_send` hands each node
its requests together. `replied` and `unanswered` take the outcomes.

The dispatcher knows no transport and no face: faces submit `GatewayCall`s, and each makes its own answer of
the outcome.

Invariants:
- Each submitted call is answered exactly once, within about 10 ms after its deadline at the latest, unless it was
  abandoned.
- Each attempt has its own number. The reply to an attempt that was given up can only end its call with a result, and
  never causes a retry.
- A call that waits for a retry holds no place that another one needs (`parked_calls.py`).
- `flotta_cluster.retry` decides what to do after a failure. Only requests to mirrors have further rules.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from flotta_cluster import retry
from flotta_cluster.errors import KvCode, RateLimited, ServiceError
from flotta_cluster.hashing import DEFAULT_TABLE, hashed_parts, table_of
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.requests.request_kinds import KINDS
from flotta_cluster.retry import Failure, Fate
from flotta_cluster.shard_map import Route
from flotta_native import FastPathRouter, RequestRules, key_hashes
from flotta_proto.flotta.storage_pb2 import (
    DECIDE,
    DECIDE_QUERIED,
    DELETE,
    GET,
    PREPARE,
    PUT,
    READ_TXN,
    SCAN,
    SCAN_EXTENDED,
    SCAN_INDEX,
    TXN,
    Operation,
    Reply,
)
from flotta_proto.kvdb.gateway_pb2 import LOW_LATENCY
from flotta_runtime.clock import Clock
from flotta_runtime.rpc.turn_service import NativeAttempt as RouterAttempt

from flotta_gateway.core import routing
from flotta_gateway.core.partition import PartitionDetector
from flotta_gateway.dispatch import forwarding
from flotta_gateway.dispatch.attempt_failures import OVERLOAD_RETRY_AFTER_MS, SOURCE, late, no_node, no_reply
from flotta_gateway.dispatch.call import AttemptLink, CallObserver, GatewayCall, Maps, StorageLinks
from flotta_gateway.dispatch.fast_path_requests import FastPathRequests
from flotta_gateway.dispatch.intake import TOO_MANY, Intake
from flotta_gateway.dispatch.open_calls import OpenCalls
from flotta_gateway.dispatch.parked_calls import ParkedCalls
from flotta_gateway.dispatch.permissions import Permissions
from flotta_gateway.dispatch.reply_memory import ReplyMemory
from flotta_gateway.dispatch.storage_link import Attempt, Reason, Unanswered
from flotta_gateway.dispatch.tenant_rates import TenantRates
from flotta_gateway.dispatch.tracing import CallTracer
from flotta_gateway.settings import GatewaySettings

OK = int(KvCode.OK)  # an int, because each reply is compared with it
FAST_PATH_KINDS = frozenset(
    (GET, PUT, DELETE, SCAN, SCAN_INDEX, SCAN_EXTENDED, TXN, READ_TXN, PREPARE, DECIDE, DECIDE_QUERIED)
)
_SENT_BY_ROUTER = retry.AttemptHistory(
    in_doubt=True
)  # the history of a call while the native router waits for its reply
# After any other code, `retry.decide` sends a request again only if an earlier attempt is in doubt.
_RETRIED = frozenset({KvCode.UNAVAILABLE, KvCode.TIMEOUT, KvCode.NOT_LEADER, KvCode.SHARD_MOVED})
_Outgoing = dict[AttemptLink, list[Attempt[GatewayCall]]]
RouterCall = tuple[GatewayCall, RouterAttempt | None, float]
"""A call that the native router hands over: what became of its attempt (None: the router will say so later), and how
many milliseconds ago the call came."""


class Dispatcher:
    """Routes requests to storage nodes, retries them, and delivers their answers.

    Runs on the event loop, and never awaits.
    """

    def __init__(
        self,
        maps: Maps,
        links: StorageLinks,
        observer: CallObserver,
        clock: Clock,
        jitter: Callable[[], float],
        settings: GatewaySettings,
        admission: TenantRates | None = None,
        traces: CallTracer | None = None,
        permissions: Permissions | None = None,
        fast_path: FastPathRequests | None = None,
    ) -> None:
        self._maps = maps
        self._links = links
        self._observer = observer
        self._clock = clock
        self._jitter = jitter
        self._limits = RequestLimits(value_bytes_max=settings.value_bytes_max)
        self._attempt_ms = settings.attempt_ms
        self.permissions = permissions or Permissions()
        self._fast_path = fast_path
        self.local_nodes: frozenset[str] = frozenset()  # addresses that reads prefer (`own_zone.py`)
        self.source: forwarding.SourceLink | None = None  # None: this gateway has no `mirror_source`
        self.partition = PartitionDetector()
        self.reply_memory = ReplyMemory(clock)
        room = settings.requests_max, settings.request_bytes_max
        self._parked = ParkedCalls(*room, self.reply_memory)
        self._open = OpenCalls(clock, self._parked, self._due, self._resume)
        self._intake = Intake(self._open, self._limits, *room, admission, traces, self.permissions, fast_path)
        self._number = 0  # the newest attempt's number
        self._spread = 0  # grows with each attempt, and deals reads out over replicas

    @property
    def calls_open(self) -> int:
        """Calls not yet answered, without those that the native router has by itself."""
        return len(self._open.deadlines)

    @property
    def bytes_open(self) -> int:
        """Bytes of the keys and values of these calls. Those from `submit_to_shards` count as 0."""
        return self._open.bytes

    def open_calls(self) -> Iterator[GatewayCall]:
        return iter(self._open.deadlines)

    def submit(self, calls: Sequence[GatewayCall], table: str = DEFAULT_TABLE) -> None:
        """Take over the calls of a turn. All are for one table."""
        now_ms = self._clock.monotonic_ms()
        outgoing: _Outgoing = {}
        current = self._maps.current
        self._intake.begin_turn()
        self._observer.turn(len(calls), table if table in current.others or table == DEFAULT_TABLE else "")
        keys = [call.key for call in calls]
        routes: Sequence[Route | None]
        if table == DEFAULT_TABLE:
            no_shards = self._maps.answered and not current.initialised
            routes = current.routes_by(key_hashes(keys))
        else:
            no_shards = False
            known = current.table(table)
            for call in calls:
                call.table = table
                call.began_ms = now_ms
            routes = [None] * len(calls)
            if known is not None:
                routes = known.routes_by(key_hashes(hashed_parts(known.table_id, keys)))
        for call, route in zip(calls, routes, strict=True):
            try:
                self._intake.admit(call, route, no_shards, now_ms)
            except ServiceError as error:
                self._refuse_for(call, error)
                continue
            self._advance(call, route, now_ms, outgoing)
        self._send(outgoing, now_ms)
        self._open.start_ticker()

    def _advance(
        self,
        call: GatewayCall,
        route: Route | None,
        now_ms: float,
        outgoing: _Outgoing,
        failure: Failure | None = None,
        to: str = "",
    ) -> None:
        """Take the next step for a call: put an attempt into `outgoing`, let the call wait, or answer it.

        `route` is where the map sends the key. `failure` is what the attempt before came to. `to` names the node to
        ask instead of the leader in the map.
        """
        node_request = call.node_request
        if node_request is None or call.done is None:
            return  # answered or abandoned meanwhile
        while True:
            if failure is not None:
                resend = self._after_failure(call, node_request, failure, now_ms)
                if resend is None:
                    return
                route = call.route_in(self._maps.current)
                to = resend.to
            if route is not None and self.permissions.are_enforced:
                try:
                    failure = self._check_permissions(call, node_request, route.shard_id)
                except ServiceError as error:
                    self._refuse_for(call, error)
                    return
                if failure is not None:
                    continue
            if (
                node_request.session_revision
                and route
                and not RequestRules.keeps_session(call.session_shards(), route.shard_count)
            ):
                routing.make_strong(node_request)
                call.any_replica = False
            self._spread += 1
            call.route = route
            if route is not None:
                if route.source and forwarding.is_for_source(node_request, self.source):
                    if self.source is None or route.source.promoting:
                        failure = forwarding.held_back(route)
                        continue
                    self._attempt(call, node_request, route, self.source, now_ms, outgoing)
                    return
                address = to or routing.next_address(route, call.any_replica, self._spread, call.history.tried)
                if not to and call.any_replica and not call.history.tried and route.replicas:
                    address = self._read_replica(route, node_request, call.last, outgoing)
                if self._parked.probes and (failure := self._parked.hold_back(call, route.shard_id, address)):
                    continue
                if address:
                    self._attempt(call, node_request, route, self._links.link_to(address), now_ms, outgoing, to)
                    return
            self._maps.refresh_soon()
            failure = no_node(call, route, self._maps, self.permissions)
            if route is None and call.gives_up(self._maps.current):
                self.refuse(call, retry.final_answer(call.history, failure).failure)
                return

    def _after_failure(
        self, call: GatewayCall, node_request: Operation, failure: Failure, now_ms: float
    ) -> retry.Resend | None:
        """Return the retry that is due at once. None: the call is answered, or waits for its retry.

        A gateway with an old map sends a request to a node that cannot serve it, and that node says why:
        - NOT_LEADER with the address of the leader: the request goes there at once, unless the leader was asked since
          the last pause.
        - SHARD_MOVED, because the epoch is another one or the shard is elsewhere: the gateway asks the coordinators for
          a newer map. The request waits until the map names another route for its key. If none comes within the
          pause, the request goes to the node that the answer named, if it named one.

        A node may also give no answer:
        - The request was not sent, because the node cannot be reached: another replica is asked at once. Once all were
          tried, the request waits for a pause.
        - The request was sent: it waits for a pause, and then goes where the newest map sends it. A write is sent again
          only if it has a request id, since it may have been done.
        """
        decision = retry.decide(
            call.history,
            failure,
            write=KINDS[call.kind].is_write,
            deduplicated=bool(node_request.request_id),
            alternatives=call.route.candidates() if call.route and failure.address != SOURCE else (),
            remaining_ms=call.deadline_ms - now_ms,
            jitter=self._jitter(),
            attempts_max=0 if failure.locked and call.ends_at_lock else retry.ATTEMPTS_MAX,
        )
        if isinstance(decision, retry.FinalAnswer):
            self.refuse(call, decision.failure)
            return None
        self._observer.resent(int(failure.code))
        call.history = decision.history
        call.last = failure
        if decision.refresh:
            self._maps.refresh_soon()
        if not decision.delay_ms:
            return decision
        may_fail_fast = call.fails_fast and not call.history.in_doubt
        if may_fail_fast and (cut_off := self.partition.explain(failure, call.route, is_watch=call.is_watch)):
            self.refuse(call, cut_off)
        elif not call.accepts_backoff(failure):
            self.refuse(call, retry.final_answer(call.history, failure).failure)
        elif no_capacity := self._parked.park(call, failure):
            self.refuse(call, no_capacity)
        else:
            self._open.wait(call, decision)
        return None

    def _attempt(
        self,
        call: GatewayCall,
        node_request: Operation,
        route: Route,
        link: AttemptLink,
        now_ms: float,
        outgoing: _Outgoing,
        to: str = "",
    ) -> None:
        """Put an attempt into `outgoing`. `to` is the address of its node if the last failure has named it."""
        kind = KINDS[call.kind]
        retryable = not kind.is_write or bool(node_request.request_id) or call.is_idempotent
        expires_ms = call.deadline_ms
        if retryable and not call.is_patient:
            transfer_ms = RequestRules.transfer_ms(call.size)
            expires_ms = min(expires_ms, now_ms + self._attempt_ms + call.extra_ms + transfer_ms)
        # A function waits in a queue at the node, and a retried call finds it there. So the node has all the time.
        until_ms = call.deadline_ms if kind.waits_at_node else expires_ms
        self._number += 2  # the native router has the odd numbers
        node_request.call = self._number
        node_request.deadline_ms = max(1, int(until_ms - now_ms))
        head = route.request_head
        if to and call.last is not None and call.last.code == KvCode.SHARD_MOVED:
            head = Operation(shard_id=route.shard_id).SerializeToString()  # without the map's epoch, which is wrong
        attempt = Attempt(self._number, head + node_request.SerializeToString(), call, retryable)
        if call.attempt is not None:
            self._open.give_up_attempt(call)
        call.attempt = attempt
        call.link = link
        self._open.deadlines.set(call, expires_ms)
        outgoing.setdefault(link, []).append(attempt)

    def _check_permissions(self, call: GatewayCall, node_request: Operation, shard_id: str) -> Failure | None:
        """Raise if the caller may not do this now. Returns a Failure while that is not certain yet."""
        table_id = table_of(shard_id)
        self.permissions.check(call, table_id)
        if call.kind == READ_TXN and not self.permissions.may_write(call, table_id):
            node_request.request_id = ""  # the shard would store it, and then refuse a write with the same id
        table = self._maps.current.table(call.table)
        closed = table is not None and table.options is not None and table.options.closed
        if closed and self.permissions.allows_anonymous_write(call, table_id):
            # The map and the credentials arrive separately, and one of them is late.
            message = f"this gateway does not know for certain yet whether table {call.table} is closed"
            return Failure(Fate.NOT_SENT, KvCode.UNAVAILABLE, message, shard_id=shard_id)
        if self._fast_path is not None and call.kind in FAST_PATH_KINDS:
            self._fast_path.allow(call, table_id, self._clock.monotonic_ms())
        return None

    def _read_replica(self, route: Route, node_request: Operation, last: Failure | None, outgoing: _Outgoing) -> str:
        if last is None:
            replicas = routing.nearest_replicas(route, self.local_nodes)
        else:
            replicas = tuple(address for address in route.replicas if address != last.address) or route.replicas
        if node_request.read_mode != LOW_LATENCY:
            return replicas[self._spread % len(replicas)]

        def work(address: str) -> tuple[bool, int]:
            link = self._links.link_to(address)
            return not link.is_up, link.requests_open + len(outgoing.get(link, ()))

        return routing.least_busy(replicas, self._spread, work)

    def _send(self, outgoing: _Outgoing, now_ms: float) -> None:
        """Hand each link its attempts. Those that a link refuses may go to others. This ends, because each call has a
        bounded number of attempts."""
        while outgoing:
            link, attempts = outgoing.popitem()
            refused = link.submit(attempts)
            if refused is not None:
                self._unanswered(link.address, refused, now_ms, outgoing)

    def replied(self, address: str, answered: Sequence[tuple[Attempt[GatewayCall], Reply]]) -> None:
        """Take the replies that a node has sent together."""
        now_ms = self._clock.monotonic_ms()
        outgoing: _Outgoing = {}
        succeeded: dict[int, int] = {}
        for attempt, reply in answered:
            call = attempt.owner
            if call.attempt is attempt:
                call.attempt = None
                shard_count = call.route.shard_count if call.route else 0
                self._replied(call, reply, address, shard_count, now_ms, outgoing, succeeded)
        for kind, count in succeeded.items():
            self._observer.answered(kind, OK, count)
        self._send(outgoing, now_ms)

    def replied_late(self, address: str, reply: Reply) -> None:
        """Take the reply to an attempt that the dispatcher has given up."""
        if (overdue := self._open.find_overdue(reply.call)) is not None:
            call, route = overdue
            self._accept_late(call, reply, address, route.shard_count)

    def _accept_late(self, call: GatewayCall, reply: Reply, address: str, shard_count: int) -> None:
        """End a call with the result of an attempt that was given up. Otherwise a node that is too slow for each
        attempt would serve all of them, and the call would still fail. A refusal says nothing about later attempts."""
        if reply.code == OK:
            self._observer.answered(call.kind, OK, call.weight)
            self._replied(call, reply, address, shard_count, self._clock.monotonic_ms(), {}, {})
        elif reply.code == int(KvCode.NOT_FOUND) and call.kind == GET:
            self.refuse(call, retry.failure_of_reply(reply, address, shard_count))

    def _replied(
        self,
        call: GatewayCall,
        reply: Reply,
        address: str,
        shard_count: int,
        now_ms: float,
        outgoing: _Outgoing,
        succeeded: dict[int, int],
    ) -> None:
        """Answer a call, or try again. `shard_count` is the number of shards by which its shard was found."""
        if call.timer is not None:
            self._open.stop_waiting(call)
        if call in self._parked.calls and (no_memory := self._parked.admit_reply(call, reply)):
            self.refuse(call, no_memory)
            return
        if reply.code != OK:
            failure = retry.failure_of_reply(reply, address, shard_count)
            if failure.code is KvCode.PRECONDITION_FAILED:
                failure = forwarding.unless_outdated(call, failure, self._maps, now_ms, forwards=bool(self.source))
            if failure.code in _RETRIED or call.history.in_doubt:
                self._advance(call, None, now_ms, outgoing, failure)
            else:
                self.refuse(call, failure)
            return
        done, call.done = call.done, None
        self._open.close(call)
        if done is not None:
            succeeded[call.kind] = succeeded.get(call.kind, 0) + call.weight
            if call.ended is not None:
                call.ended(reply.shard_id, "")
            done(call.answer(call.key, reply, shard_count))

    def decided(self, attempt: Attempt[GatewayCall], reply: Reply) -> None:
        """The source of a mirror has answered an attempt. `replied` follows once the shard here shows the answer, or
        certainly will not in time. Until then the call is not sent again."""
        call = attempt.owner
        if call.attempt is attempt:
            if call.timer is not None:
                self._open.stop_waiting(call)
            self._open.deadlines.set(call, call.deadline_ms)
            if reply.code != OK:
                call.last = retry.failure_of_reply(reply, SOURCE, 0)

    def unanswered(self, address: str, unanswered: Unanswered[GatewayCall]) -> None:
        """Take the attempts that a node will not answer."""
        now_ms = self._clock.monotonic_ms()
        outgoing: _Outgoing = {}
        self._unanswered(address, unanswered, now_ms, outgoing)
        self._send(outgoing, now_ms)

    def _unanswered(
        self, address: str, unanswered: Unanswered[GatewayCall], now_ms: float, outgoing: _Outgoing
    ) -> None:
        for attempt in unanswered.attempts:
            call = attempt.owner
            if call.attempt is attempt:
                if unanswered.reason is Reason.LOST:
                    self._open.note_overdue(call)
                call.attempt = None
                self._open.stop_waiting(call)
                failure = no_reply(call, address, unanswered.reason, unanswered.message)
                self._advance(call, None, now_ms, outgoing, failure)

    def refuse(self, call: GatewayCall, failure: Failure) -> None:
        """Answer a call that failed, and is not tried again."""
        done = call.done
        if done is None:
            self._open.close(call)
            return
        self._observer.answered(call.kind, int(failure.code), call.weight)
        if failure.code is not KvCode.NOT_FOUND:
            self._observer.call_failed(failure, call.table, self.permissions.name_of(call.presented))
        if call.ended is not None:
            call.ended(failure.shard_id, failure.code.name)
        answer = call.refusal(failure)
        call.done = None
        self._open.close(call)
        done(answer)

    def record_refusal(self, error: ServiceError, peer: str, presented: str | None, table: str = "") -> None:
        """Record that a request has failed as a whole."""
        self._observer.request_failed(error, peer, self.permissions.name_of(presented), table)

    def _refuse_for(self, call: GatewayCall, error: ServiceError) -> None:
        """Answer a call that this gateway itself refuses."""
        self.refuse(call, retry.final_answer(call.history, retry.failure_of_error(error)).failure)

    def abandon(self, call: GatewayCall) -> None:
        """Forget a call whose client has gone. Requests that were sent may still be done."""
        if self._open.give_up_attempt(call):
            call.history = retry.AttemptHistory(in_doubt=True)
        call.done = None
        self._open.close(call)
        if call.abandoned is not None:
            call.abandoned()

    # Time, and a changed map

    def map_changed(self) -> None:
        """Resume each waiting call if its route has changed."""
        self._parked.map_changed(self._maps.current)
        self._open.map_changed(self._maps.current)

    def _resume(self, calls: Sequence[GatewayCall]) -> None:
        """Continue calls that have waited after a failure, by the newest map."""
        now_ms = self._clock.monotonic_ms()
        current = self._maps.current
        outgoing: _Outgoing = {}
        for call in calls:
            resend, call.resend = call.resend, None
            route = call.route_in(current)
            if forwarding.is_cut_off(call, route):
                self.refuse(call, forwarding.PROMOTED)
                continue
            # A changed route is newer than the hint in the last answer.
            to = resend.hint if resend is not None and route is call.route else ""
            self._advance(call, route, now_ms, outgoing, to=to)
        self._send(outgoing, now_ms)

    def _due(self, calls: Sequence[GatewayCall]) -> None:
        """The time of these calls is up, or that of their running attempts."""
        now_ms = self._clock.monotonic_ms()
        outgoing: _Outgoing = {}
        for call in calls:
            if now_ms >= call.deadline_ms:
                self._expire(call)
                continue
            reason = Reason.LOST if self._open.end_attempt(call) else Reason.NOT_SENT
            self._advance(call, None, now_ms, outgoing, late(call, reason))
        self._send(outgoing, now_ms)

    def _expire(self, call: GatewayCall) -> None:
        sent = self._open.give_up_attempt(call) or call.history is _SENT_BY_ROUTER
        self.refuse(call, retry.out_of_time(call.history, call.last, write=KINDS[call.kind].is_write, sent=sent))

    def close(self) -> None:
        """Answer all open calls."""
        for call in self._open.deadlines:
            self._expire(call)
        self._open.stop_ticker()

    # Other ways in

    def submit_to_shards(self, calls: Sequence[GatewayCall]) -> None:
        """Take over the calls for the shards of one request, such as a scan. If there is no room for all of them, all
        are refused. Each has its request for the storage node already."""
        now_ms = self._clock.monotonic_ms()
        self._intake.begin_turn()
        if not self._intake.has_room(len(calls)):
            for call in calls:
                self._refuse_for(call, RateLimited(TOO_MANY, retry_after_ms=OVERLOAD_RETRY_AFTER_MS))
            return
        outgoing: _Outgoing = {}
        spent: dict[str, ServiceError | None] = {}
        for call in calls:
            route = call.route_in(self._maps.current)
            try:
                self._intake.admit_to_shard(call, route, now_ms, spent)
            except ServiceError as error:
                self._refuse_for(call, error)
                continue
            self._advance(call, route, now_ms, outgoing)
        self._send(outgoing, now_ms)
        self._open.start_ticker()

    @property
    def router(self) -> FastPathRouter:
        assert self._fast_path is not None, "only tests of single requests have none"
        return self._fast_path.router

    def share_fence(self, group: int, fence: int, nonce: bytes) -> None:
        """Let the native router begin transactions across shards that this group decides. `nonce`: 8 random bytes."""
        if self._fast_path is not None:
            self._fast_path.router.set_home(group, fence, int.from_bytes(nonce))

    def set_suspect(self, group: int, is_suspect: bool) -> None:
        """Record whether a shard may be down. The native router keeps the set, because it uses and updates it too."""
        if self._fast_path is not None:
            self._fast_path.router.set_suspect(group, is_suspect)

    def is_suspect(self, group: int) -> bool:
        return self._fast_path is not None and self._fast_path.router.is_suspect(group)

    def take_from_router(self, calls: Sequence[RouterCall]) -> None:
        """Take over calls that the native router has begun, and leaves to Python. It may still wait for some of their
        replies. An attempt that it has given up comes a second time if its reply arrives after all."""
        now_ms = self._clock.monotonic_ms()
        outgoing: _Outgoing = {}
        succeeded: dict[int, int] = {}
        for call, attempt, age_ms in calls:
            if call.done is None:
                continue
            if call.node_request is None:
                call.began_ms = now_ms - age_ms
                call.node_request = node_request = call.to_node_request(self._limits)
                call.any_replica = routing.any_replica_may_serve(node_request)
                call.size = len(call.key) + len(node_request.value)
                self._open.bytes += call.size
                call.history = _SENT_BY_ROUTER
                self._open.deadlines.set(call, call.deadline_ms)
            if attempt is None:
                continue
            _, address, shard_count, reply, why, was_sent = attempt
            if reply is not None and call.history is not _SENT_BY_ROUTER:
                self._accept_late(call, Reply.FromString(reply), address, shard_count)
                continue
            call.history = retry.NO_ATTEMPTS
            call.route = call.route_in(self._maps.current)
            if reply is not None:
                parsed = Reply.FromString(reply)
                self._replied(call, parsed, address, shard_count, now_ms, outgoing, succeeded)
            elif now_ms >= call.deadline_ms:
                write = KINDS[call.kind].is_write
                self.refuse(call, retry.out_of_time(call.history, None, write=write, sent=was_sent))
            else:
                reason = Reason.LOST if was_sent else Reason.NOT_SENT
                self._advance(call, None, now_ms, outgoing, no_reply(call, address, reason, why))
        for kind, count in succeeded.items():
            self._observer.answered(kind, OK, count)
        self._send(outgoing, now_ms)
        self._open.start_ticker()
