"""Frozen views of shards: a client opens one, reads it for a day at most, and closes it.

The shard's leader logs an entry, and makes the view right after it. So the view has every write that was acknowledged
before the request. The entry also moves group time to the present, so the view has no row that had expired by then. A
shard has no group time before its first write. It gets the entry nevertheless, because a new leader may not have
applied that write yet. The view stays on its node, even if another node leads the shard later.

The view also waits for the parts of transactions across shards that are open then, since they may have committed. For a
*cut*, the shard takes no new ones until the gateway has all views and confirms them. If no shard has had a part or a
new epoch between its view and its confirmation, the views have each such transaction whole or not at all.

For a *strict* view all writes pause, and the confirmation also proves that no row has changed. It waits only briefly
for open parts, and refuses to read the rows that they have locked.

A view that cannot have reached its client ends early: at once if the gateway's connection is lost, and after
`CONFIRM_MS` without its confirmation. `view_leases.py` bounds all others.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from flotta_cluster.requests.request_limits import SNAPSHOT_KEYS_MAX, WRITE_PAUSE_MS_MAX
from flotta_consensus.api import Committed, Outcome
from flotta_proto.flotta.storage_pb2 import CLOSE_VIEW, CONFIRM_VIEW, OPEN_VIEW, Operation, Reply

from flotta_storage.core.limits import Refusal
from flotta_storage.core.shard_state import ShardState
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.replicas.read_gate import open_view
from flotta_storage.replicas.stamps import NO_STAMP, upkeep_stamp_ms
from flotta_storage.requests import replies
from flotta_storage.requests.budget import OVERHEAD_BYTES, scan_bytes
from flotta_storage.requests.connection import NOT_CHARGED, Answer, is_disconnected
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.scans.client_view import ClientView
from flotta_storage.scans.scan_checks import check_scan
from flotta_storage.scans.scan_requests import ShardScanner
from flotta_storage.views.held_snapshots import held_snapshots_advice
from flotta_storage.views.view_leases import AGE_MS, GATEWAY_AGE_MS, GATEWAYS, IDLE_MS, LeasedView, ViewLeases
from flotta_storage.views.view_opening import Opening, OpeningStage
from flotta_storage.views.write_pauses import WritePauses
from flotta_storage.waiting.waiters import Blocked

CONFIRM_MS: Final = 10_000
LOOK_EVERY_MS: Final = 5_000
GONE: Final = (
    f"the snapshot no longer exists: it expires after {IDLE_MS // 1000} s without a read, at its maximum age, "
    "and when a storage node stops"
)


class Timer(Protocol):
    """A function that schedules a callback after a delay."""

    def __call__(self, delay_s: float, callback: Callable[[], None], /) -> object: ...


class Views:
    """The handler of requests that open, read and close clients' views."""

    def __init__(self, shards: ShardAccess, scans: ShardScanner, pauses: WritePauses, later: Timer) -> None:
        self._shards = shards
        self._groups = shards.groups
        self._scans = scans
        self._pauses = pauses
        self._later = later
        self._leases = ViewLeases(lambda: secrets.randbits(63) | 1)
        self._open = self._leases.open
        self._scheduled = self._closed = False

    def __len__(self) -> int:
        return len(self._open)

    def take(self, requests: Sequence[Operation], answer: Answer) -> None:
        for request in requests:
            if request.kind == OPEN_VIEW:
                self._open_view(request, answer)
            elif request.kind == CONFIRM_VIEW:
                self._confirm(request, answer)
            elif request.kind == CLOSE_VIEW:
                for lease in (request.view, *request.more_views):
                    self._close_view(lease)
                answer([replies.done(request)], NOT_CHARGED)
            else:
                self._read(request, answer)

    def advice(self, table_name: Callable[[str], str]) -> str:
        return held_snapshots_advice(self._open, table_name, self._groups.now_ms())

    def close(self) -> None:
        self._closed = True
        for lease in list(self._open):
            self._close_view(lease)

    def _read(self, request: Operation, answer: Answer) -> None:
        leased = self._leased_view(request)
        refusal = check_scan(request.scan)
        size = scan_bytes(request)
        if len(request.keys) > SNAPSHOT_KEYS_MAX:
            refusal = Refusal("keys", f"keys has {len(request.keys)} entries; the limit is {SNAPSHOT_KEYS_MAX}")
        if refusal is not None:
            answer([replies.refused(request, refusal)], NOT_CHARGED)
        elif leased is None:
            answer([replies.refused(request, Refusal("view", GONE, unmet=True))], NOT_CHARGED)
        elif not self._shards.budget.take_of_half(size):
            answer([replies.rate_limited(request)], NOT_CHARGED)
        else:
            leased.read_ms[request.view] = self._groups.now_ms()
            leased.view.take()
            leased.view.replica.reads += 1
            self._scans.add_kept(leased.view, request, size, answer)

    def _leased_view(self, request: Operation) -> LeasedView | None:
        """The view that a request names. It must be of `shard_id`, for which the permissions were checked."""
        leased = self._open.get(request.view)
        return leased if leased is not None and leased.view.replica.shard_id == request.shard_id else None

    def _open_view(self, request: Operation, answer: Answer) -> None:
        admitted = self._shards.admit(request, has_key=False)
        if isinstance(admitted, Reply):
            answer([admitted], NOT_CHARGED)
        elif request.pause_ms and (admitted.gate.rule.is_copying or admitted.gate.rule.is_kept):
            text = "a mirror, a kept table, or a table that is being restored, has no strict snapshots"
            answer([replies.refused(request, Refusal("table", text, unmet=True))], NOT_CHARGED)
        elif not self._shards.budget.take(OVERHEAD_BYTES):
            answer([replies.rate_limited(request)], NOT_CHARGED)
        else:
            opening = Opening(
                request=request,
                replica=admitted.replica,
                answer=answer,
                leases=[self._leases.reserve(owner) for owner in request.view_owners or [GATEWAYS]],
                # A single view is always whole.
                is_cut=request.cut and (request.cut_spans_tables or admitted.state.shard_count > 1),
                pause_ms=min(request.pause_ms, WRITE_PAUSE_MS_MAX),
            )
            if opening.view:
                self._hold_writers(opening)
                self._log(opening)
            elif request.view_owners:  # a refusal would make the gateway retry, while other clients wait behind these
                self._refuse(opening, replies.done(request, opening.describe(admitted.state).SerializeToString()))
            else:
                self._refuse(opening, replies.rate_limited(request))

    def _hold_writers(self, opening: Opening) -> None:
        request = opening.request
        if opening.is_strict:
            self._pauses.begin(opening.replica, opening.view, opening.pause_ms)
        if opening.is_cut:
            waited_ms = request.waited_ms if request.HasField("waited_ms") else None
            self._shards.replicas.hold(opening.replica, opening.view, self._groups.now_ms(), waited_ms)

    def _log(self, opening: Opening) -> None:
        opening.move(OpeningStage.LOGGING)
        replica = opening.replica
        stamp_ms = upkeep_stamp_ms(self._shards.stamps.of, replica)

        def done(outcomes: list[Outcome]) -> None:
            (outcome,) = outcomes
            if not isinstance(outcome, Committed):
                self._refuse(opening, replies.without_result(opening.request, outcome, self._shards.hints))
            elif stamp_ms == NO_STAMP and replica.machine.group_time_ms():
                self._log(opening)  # the shard's first write came before the entry
            else:
                self._settle(opening)

        payload = expire_payload(stamp_ms, 0)
        self._groups.propose_many_with(replica.group, [payload], done, self._shards.deadlines.of(opening.request))

    def _settle(self, opening: Opening) -> None:
        opening.move(OpeningStage.SETTLING)
        replica = opening.replica
        if opening.is_strict:
            until_ms = self._groups.now_ms() + (0 if replica.holds.is_stuck else opening.pause_ms // 4)
        else:
            until_ms = self._shards.wait_until_ms(opening.request)

        def done(blocked: Blocked | None) -> None:
            if opening.is_strict:  # it keeps the locks of the parts that are still open
                blocked = None if self._shards.replicas.of_group(replica.group) is replica else Blocked()
            if blocked is None:
                self._freeze(opening)
            else:
                self._refuse(opening, self._shards.locked(opening.request, replica, blocked))

        self._shards.parking.until_settled(replica, until_ms, done)

    def _freeze(self, opening: Opening) -> None:
        request = opening.request
        replica = opening.replica
        shard = open_view(replica, request.epoch, passes_locks=not opening.is_strict)
        if self._closed or shard is None or is_disconnected(opening.answer):
            self._refuse(opening, replies.moved(request, self._shards.hints))
            return
        opening.move(OpeningStage.OPEN)
        now_ms = self._groups.now_ms()
        opened = opening.describe(shard.state)
        opened.revision = shard.revision
        opened.is_held = opening.is_cut or opening.is_strict
        opened.has_locks = shard.checks_locks
        frozen = replica.machine.freeze()
        view = ClientView(frozen, shard.with_rows(frozen), is_strict=opening.is_strict)
        age_ms_max = AGE_MS if request.view_owners else GATEWAY_AGE_MS
        leased = LeasedView(view, now_ms, confirm_by_ms=None, age_ms_max=age_ms_max)
        if opened.is_held:
            leased.confirm_by_ms = now_ms + (2 * WRITE_PAUSE_MS_MAX if view.is_strict else CONFIRM_MS)
        self._leases.grant(opening.granted, leased)
        self._schedule()
        opening.answer([replies.done(request, opened.SerializeToString(), revision=opened.revision)], OVERHEAD_BYTES)

    def _refuse(self, opening: Opening, reply: Reply) -> None:
        opening.move(OpeningStage.REFUSED)
        for lease in opening.granted:
            self._leases.release(lease)
        if opening.view:
            opening.replica.holds.end(opening.view)
        opening.answer([reply], OVERHEAD_BYTES)

    def _confirm(self, request: Operation, answer: Answer) -> None:
        leased = self._leased_view(request)
        if leased is None:
            answer([replies.refused(request, Refusal("view", GONE, unmet=True))], NOT_CHARGED)
            return
        view = leased.view

        def done(state: ShardState | Reply) -> None:
            view.replica.holds.end(request.view)
            ledger = view.replica.ledger()
            is_same = isinstance(state, ShardState) and state.epoch == view.shard.state.epoch
            if is_same and view.is_strict and self._is_unchanged(view):
                leased.confirm_by_ms = None
                time_ms = view.replica.machine.group_time_ms()
                later_time = time_ms.to_bytes(8) if time_ms > view.shard.group_ms else b""
                answer([replies.done(request, later_time)], NOT_CHARGED)
            elif is_same and not view.is_strict and not ledger.parts and ledger.last_revision <= view.shard.revision:
                leased.confirm_by_ms = None
                answer([replies.done(request)], NOT_CHARGED)
            else:
                text = f"{request.shard_id} has changed since its view, or cannot reach a quorum"
                answer([replies.refused(request, Refusal("view", text, unmet=True))], NOT_CHARGED)

        self._shards.after_barrier(request, view.replica, done)

    def _is_unchanged(self, view: ClientView) -> bool:
        """Whether the shard's rows and locks have stayed those of the view."""
        history = self._shards.replicas.histories.of(view.replica.group)
        revision = view.shard.revision
        has_same_rows = history is not None and history.since <= revision and not history.after(revision)
        return has_same_rows and view.replica.ledger().last_revision <= revision

    def _close_view(self, lease: int) -> None:
        leased = self._open.get(lease)
        if leased is not None:
            leased.view.replica.holds.end(lease)
            self._leases.release(lease)

    def _schedule(self) -> None:
        if not self._scheduled and self._open:
            self._scheduled = True
            self._later(LOOK_EVERY_MS / 1000, self._close_old_views)

    def _close_old_views(self) -> None:
        self._scheduled = False
        for lease in self._leases.expired(self._groups.now_ms()):
            self._close_view(lease)
        self._schedule()
