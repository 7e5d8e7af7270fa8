"""Long polling for a shard's changes (`CHANGES`): a request can wait until there is something to return.

A gateway has one such request for each shard that its clients watch, and more while some of them lack older changes.
It sends the next one after each answer. Any replica answers a request that names a revision, if its history reaches
back that far. Changes that are no longer in memory come from history files (`file_reads.py`).

Invariants:
- An answer has all changes after the revision that the request names, up to the revision that the answer names. If
  that is impossible, the answer has no changes, and says why in `compacted`.
- An answer never passes a split. A request with `follows_splits` gets the changes before it, labelled with the keys
  that the shard had then, and with the last of them the split. For other requests a split ends the history.
- A request that waits is answered shortly before its deadline at the latest, and at once when the roles of replicas
  change and this one does not lead.
- A replica that knows no leader neither lets a request wait, nor answers that nothing has changed: it may be cut off
  from a majority that writes.
- Requests that wait use no budget, because they may wait in thousands. Their number has a limit of its
  own. Their replies do take budget: a request is refused with RATE_LIMITED instead of getting changes while the budget
  is full, or once `STEP_BYTES_MAX` of changes were copied in one step. It is never kept waiting for memory, because the
  archive concludes from a waiting request that nothing has changed.
- A `strong` request waits only at a leader. For `SEALED_MS` after a shard was sealed, it gets the shard's last changes,
  also if the replica is gone.
- A request with a `witness` neither waits nor gets changes at a replica whose history lacks that point.
- While a request waits, the shard's next change is applied at once, which is otherwise delayed (`apply_delay_ms`). If
  the node's watched shards change fast, they are applied after that delay.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

from flotta_cluster.change_rate import ChangeRate
from flotta_cluster.requests.request_limits import MESSAGE_BYTES_MAX
from flotta_consensus.api import ReadOutcome, ReadReady, RoleChange
from flotta_proto.flotta.storage_pb2 import Operation, Reply, ShardChanges, ShardSplit, TermPoint
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_replica.new_machine import FIRST_INDEX

from flotta_storage.core.keys import NAMED_TERMS_KEY
from flotta_storage.core.named_terms import lacks_point, name_payload, term_id_at
from flotta_storage.core.noted_changes import HistorySplits
from flotta_storage.core.shard_state import ShardState
from flotta_storage.history.files import ReplicaFiles
from flotta_storage.history.memory import History
from flotta_storage.mirrors.term_requests import needs_term_name, new_term_id
from flotta_storage.reads.turn_reads import Later
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.connection import NOT_CHARGED, STOPPING, Answer
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.views.view_requests import Timer
from flotta_storage.waiting.waiters import Blocked
from flotta_storage.watches.change_messages import changes_after
from flotta_storage.watches.file_reads import FileReads, Poll

WAITING_MAX: Final = 20_000
STEP_BYTES_MAX: Final = 32 << 20  # of all answers to one frame, one turn's changes, or one look at the deadlines
REST_MS: Final = 20  # while shards change fast: time until the next look whether they still do
EARLY_MS: Final = 1_000  # how long before its deadline a request is answered, but at most a quarter of its time
FOLLOWER_BARRIER_MS: Final = 1_000
SEALED_MS: Final = 60_000
ADVICE_MS: Final = 120_000  # longer than the archive's requests wait
CHANGE_BYTES_MAX: Final = MESSAGE_BYTES_MAX - (64 << 10)  # leaves room for the rest of a message


class _Sealed(NamedTuple):
    """The history of a sealed shard, kept for its last watchers."""

    history: History
    state: ShardState
    revision: int
    time_ms: int


class ShardWatches:
    """Handles the long polls for the changes of this node's shards.

    `later` runs a function at the end of the turn, `timer` after some seconds.
    """

    def __init__(self, shards: ShardAccess, later: Later, timer: Timer) -> None:
        self._shards = shards
        self._groups = shards.groups
        self._histories = shards.replicas.histories
        self._later = later
        self._timer = timer
        self._waiting: dict[int, list[Poll]] = {}  # by group
        self._histories.awaited = self._waiting
        self._histories.on_change = self._on_change
        self._sealed: dict[str, _Sealed] = {}  # by shard id
        self._histories.on_sealed = self._keep_sealed
        self._file_reads = FileReads(self._files_for, self._resume)
        self._count = 0
        self._step_bytes = 0
        self._changed: dict[int, None] = {}  # groups to look at when the turn ends
        self._wakes_ms = 0  # when the next look at the deadlines is due; 0: none is planned
        self._rate = ChangeRate(self._groups.now_ms())
        self._counted: dict[int, int] = {}  # by group: up to which revision its changes are in the rate
        self._planned: set[int] = set()  # groups with a timer of `_apply_early`
        self._advises_until_ms = 0
        self._is_closed = False

    def __len__(self) -> int:
        return self._count

    def take(self, requests: Sequence[Operation], answer: Answer) -> None:
        self._step_bytes = 0
        for request in requests:
            timeout_ms = self._shards.deadlines.of(request)
            until_ms = self._groups.now_ms() + timeout_ms - min(EARLY_MS, timeout_ms // 4)
            poll = Poll(
                request, partial(self._answer_with_time, answer) if request.changes.strong else answer, until_ms
            )
            if not self._reads_files(poll):
                self._start(poll)

    def close(self) -> None:
        """Answer all requests, so that gateways turn to other nodes."""
        self._is_closed = True
        for poll in list(self._file_reads.queue):
            self._file_reads.fail(poll, STOPPING)
        for group in list(self._waiting):
            self._end(group, lambda request: replies.unavailable(request, STOPPING))

    def advice(self) -> str:
        """For a node without history files; empty unless an archive or a mirror reads from it."""
        if self._groups.now_ms() >= self._advises_until_ms:
            return ""
        return (
            "change history is only in memory, so a restart of all nodes or a bulk load can leave a gap in the archive "
            "or make mirrors copy everything again: set history_disk_bytes on all storage nodes"
        )

    def role_changed(self, change: RoleChange) -> None:
        """Send gateways to the new leader, which has the changes first."""
        if not change.is_leader:
            self._end(change.group, lambda request: replies.not_leader(request, self._shards.hints, change))

    # --- requests

    def _start(self, poll: Poll) -> None:
        if self._is_closed:
            poll.answer([replies.unavailable(poll.request, STOPPING)], NOT_CHARGED)
        elif poll.request.changes.HasField("after"):
            self._begin(poll)
        else:
            self._reply_with_revision(poll.request, poll.answer)

    def _reply_with_revision(self, request: Operation, answer: Answer) -> None:
        admitted = self._shards.admit(request, has_key=False)
        if isinstance(admitted, Reply):
            answer([admitted], NOT_CHARGED)
            return

        def reply(blocked: Blocked | None) -> None:
            replica, state = self._shard_of(request)
            if replica is None or state is None:
                answer([replies.moved(request, self._shards.hints)], NOT_CHARGED)
            elif blocked is not None:
                answer([self._shards.locked(request, replica, blocked)], NOT_CHARGED)
            else:
                last = ShardChanges(cross_shard_revision=replica.ledger().last_revision).SerializeToString()
                newest = _done(request, state, replica.applied_revision(), changes=last)
                newest.time_ms = self._shards.stamps.of(replica)
                answer([newest], NOT_CHARGED)

        # The revision covers all acknowledged writes, and a part that is open may belong to one.
        settle = partial(
            self._shards.parking.until_settled, admitted.replica, self._shards.wait_until_ms(request), reply
        )
        self._after_barrier(admitted.replica, request, answer, settle)

    def _begin(self, poll: Poll) -> None:
        request = poll.request
        answer = poll.answer
        replica, state = self._shard_of(request)
        if replica is None or state is None:
            answer([self._without_shard(poll)], NOT_CHARGED)
        elif self._count >= WAITING_MAX or self._shards.budget.full:
            answer([replies.rate_limited(request)], NOT_CHARGED)
        elif request.changes.strong and (refusal := self._unless_leader(request, replica)):
            answer([refusal], NOT_CHARGED)
        else:
            if request.changes.strong or replica.machine.kept_row(NAMED_TERMS_KEY):  # an archive or a mirror
                self._advises_until_ms = self._groups.now_ms() + ADVICE_MS
            if request.changes.at_once:  # a write that was answered may not be applied yet
                self._groups.catch_up(replica.group)
            role = self._groups.role(replica.group)
            applied = replica.applied_revision()
            is_current = role is not None and role.is_leader
            has_answer = request.changes.after < applied or (request.changes.after == applied and is_current)
            if has_answer and not request.changes.strong:
                self._answer_or_wait(replica.group, poll)
            elif role is None or not role.leader:
                answer([replies.not_leader(request, self._shards.hints, role)], NOT_CHARGED)
            else:  # unless it is strong: this replica may be behind, or the revision does not exist
                self._after_barrier(replica, request, answer, partial(self._name_term, replica, poll))

    def _name_term(self, replica: Replica, poll: Poll) -> None:
        """Continue a request, once its answer can serve as the next witness."""
        request = poll.request
        proceed = partial(self._answer_or_wait, replica.group, poll)
        wants_name = request.changes.strong and request.changes.HasField("witness")
        if not wants_name or not needs_term_name(replica):
            proceed()
            return
        self._groups.propose_many_with(
            replica.group,
            [name_payload(new_term_id())],
            lambda _: self._after_barrier(replica, request, poll.answer, proceed),  # it reports a lost leadership
            self._shards.deadlines.of(request),
        )

    def _answer_with_time(self, answer: Answer, answers: list[Reply], taken: int) -> None:
        for reply in answers:
            if reply.code == Status.OK:
                reply.value += ShardChanges(now_ms=self._shards.stamps.now_ms()).SerializeToString()
        answer(answers, taken)

    def _unless_leader(self, request: Operation, replica: Replica) -> Reply | None:
        role = self._groups.role(replica.group)
        return None if role is not None and role.is_leader else replies.not_leader(request, self._shards.hints, role)

    def _after_barrier(self, replica: Replica, request: Operation, answer: Answer, then: Callable[[], None]) -> None:
        def done(outcome: ReadOutcome) -> None:
            if isinstance(outcome, ReadReady):
                then()
            else:
                answer([replies.without_result(request, outcome, self._shards.hints)], NOT_CHARGED)

        timeout_ms = self._shards.deadlines.of(request)
        role = self._groups.role(replica.group)
        if role is None or not role.is_leader:  # it may hear a leader that does not hear it
            timeout_ms = min(timeout_ms, FOLLOWER_BARRIER_MS)
        self._groups.read_barrier_with(replica.group, done, timeout_ms)

    def _shard_of(self, request: Operation) -> tuple[Replica | None, ShardState | None]:
        """The replica and its shard's record; no record if the shard is sealed, because it owns no keys then."""
        replica = self._shards.replicas.of_shard(request.shard_id)
        state = replica.state() if replica is not None else None
        return replica, None if state is None or state.sealed else state

    def _answer_or_wait(self, group: int, poll: Poll) -> None:
        if self._reads_files(poll):  # memory was trimmed meanwhile
            return
        role = self._groups.role(group)
        may_wait = role is not None and role.leader and not poll.request.changes.at_once
        reply = self._reply(poll) if may_wait else self._final_reply(poll)
        if reply is None and self._is_closed:
            reply = replies.unavailable(poll.request, STOPPING)
        if reply is not None:
            poll.answer([reply], NOT_CHARGED)
            return
        self._waiting.setdefault(group, []).append(poll)
        self._count += 1
        self._schedule_timeout(poll.until_ms)
        self._apply_early(group)

    def _reply(self, poll: Poll) -> Reply | None:
        """The answer to a request; None: there is nothing to return yet."""
        request = poll.request
        replica, state = self._shard_of(request)
        if replica is None or state is None:
            return self._without_shard(poll)
        history = self._histories.of(replica.group)
        if history is None:
            return replies.unavailable(request, f"this node keeps no history of {request.shard_id}")
        upto = history.revision()
        if request.changes.HasField("witness") and _lacks_witness(replica, request.changes.witness):
            diverged = ShardChanges(diverged=True).SerializeToString()
            return _done(request, state, upto, changes=diverged, compacted=f"{request.shard_id} has another history")
        reply = self._changes(poll, history, state, upto)
        poll.seen = upto
        return None if reply is None else _with_term(reply, replica)

    def _without_shard(self, poll: Poll) -> Reply:
        request = poll.request
        sealed = self._sealed.get(request.shard_id) if request.changes.strong else None
        if sealed is None:
            return replies.moved(request, self._shards.hints)
        history, state, upto, time_ms = sealed
        reply = self._changes(poll, history, state, upto) or _done(request, state, upto)
        if reply.code == Status.OK:
            reply.value += ShardChanges(sealed_ms=time_ms).SerializeToString()
        return reply

    def _changes(self, poll: Poll, history: History, state: ShardState, upto: int) -> Reply | None:
        """The changes after the revision `poll.seen`, or why they are not available; None: there are none."""
        request = poll.request
        seen = poll.seen
        page = poll.page
        wanted = request.changes
        after = request.changes.after
        if page is not None:
            split = page.split
            count = page.shard_count
        else:
            split = history.split_after(seen) if seen >= history.since else None
            count = state.shard_count if split is None else split.former_count
        if wanted.follows_splits and count != state.shard_count:
            state = replace(state, shard_count=count)
        compacted = ""
        if (wanted.shard_index, wanted.shard_count) != (state.shard_index, state.shard_count):
            if request.epoch not in (0, state.epoch):  # the gateway needs a new map first
                return replies.moved(request, self._shards.hints)
            compacted = f"{request.shard_id} has split or merged since revision {after}"
        elif after > upto:
            compacted = f"revision {after} does not exist: {request.shard_id} is at {upto}"
        elif seen < history.since and page is None:
            since = history.since if history.files is None else min(history.since, history.files.since)
            compacted = f"the history of {request.shard_id} begins after revision {since}, not after {after}"
        elif count != state.shard_count:
            compacted = f"{request.shard_id} has split since revision {after}"
        if compacted:
            return _done(request, state, upto, compacted=compacted)
        if upto > seen and (self._step_bytes >= STEP_BYTES_MAX or self._shards.budget.full):
            return replies.rate_limited(request)
        if page is not None:
            changes = page.changes
            last = 0 if split else min(page.upto, upto)
        else:
            changes, last = changes_after(history.after(seen), seen, state, wanted)
        self._step_bytes += len(changes)
        if wanted.strong and len(changes) > CHANGE_BYTES_MAX:
            text = f"a change of {request.shard_id} has {len(changes)} bytes; the limit is {CHANGE_BYTES_MAX}"
            return _done(request, state, upto, compacted=text)
        if split is not None and not last:
            return _done(request, state, split.revision - 1, changes=changes + _split_message(split), newest=upto)
        return _done(request, state, last or upto, changes=changes, newest=upto) if changes else None

    # --- history files

    def _reads_files(self, poll: Poll) -> bool:
        """Queue a request if it has to wait for files. Returns whether it does."""
        if self._is_closed or not self._file_reads.take(poll):
            return False
        self._schedule_timeout(poll.until_ms)
        return True

    def _files_for(self, poll: Poll) -> tuple[ReplicaFiles, ShardState] | None:
        replica, state = self._shard_of(poll.request)
        history = None
        if replica is not None and state is not None:
            history = self._histories.of(replica.group)
        elif poll.request.changes.strong and (sealed := self._sealed.get(poll.request.shard_id)):
            history = sealed.history
            state = sealed.state
        if history is None or history.files is None or state is None or poll.page is not None:
            return None
        return (history.files, state) if history.files.since <= poll.seen < history.since else None

    def _resume(self, poll: Poll) -> None:
        self._step_bytes = 0
        self._start(poll)

    # --- what happens meanwhile

    def _keep_sealed(self, group: int, history: History, revision: int) -> None:
        replica = self._shards.replicas.of_group(group)
        state = replica.state() if replica is not None else None
        if state is not None:
            self._sealed[state.shard_id] = _Sealed(history, state, revision, self._shards.stamps.now_ms())

        def forget() -> None:
            self._histories.forget_sealed(history)
            if state is not None and (kept := self._sealed.get(state.shard_id)) and kept.history is history:
                del self._sealed[state.shard_id]

        self._timer(SEALED_MS / 1000, forget)

    def _on_change(self, group: int) -> None:
        is_first = not self._changed
        self._changed[group] = None
        if is_first:
            self._later(self._answer_changed)

    def _answer_changed(self) -> None:
        changed, self._changed, self._step_bytes = self._changed, {}, 0
        for group in changed:
            self._answer_polls(group, self._reply)
            if group in self._waiting:
                self._apply_early(group)

    def _apply_early(self, group: int) -> None:
        """Have the next change of a shard applied at once, unless this node's watched shards change fast."""
        history = self._histories.of(group)
        if history is None or group in self._planned:
            return
        revision = history.revision()
        self._rate.add(revision - self._counted.get(group, revision))
        self._counted[group] = revision
        if self._rate.is_fast(self._groups.now_ms()):
            self._planned.add(group)
            self._groups.note_reader(group)
            self._timer(REST_MS / 1000, lambda: self._retry_apply_early(group))
        else:
            self._groups.want_next(group)

    def _retry_apply_early(self, group: int) -> None:
        self._planned.discard(group)
        if group in self._waiting:
            self._apply_early(group)

    def _answer_polls(self, group: int, reply_to: Callable[[Poll], Reply | None]) -> None:
        """Answer the requests of a group that have a reply."""
        waiting = self._waiting.pop(group, [])
        left = []
        for poll in waiting:
            if self._reads_files(poll):  # memory was trimmed before it got the new changes
                continue
            reply = reply_to(poll)
            if reply is None:
                left.append(poll)
            else:
                poll.answer([reply], NOT_CHARGED)
        self._count -= len(waiting) - len(left)
        if left:
            self._waiting[group] = left

    def _end(self, group: int, reply_to: Callable[[Operation], Reply]) -> None:
        self._counted.pop(group, None)
        self._answer_polls(group, lambda poll: reply_to(poll.request))

    # --- deadlines

    def _schedule_timeout(self, at_ms: int) -> None:
        if not self._wakes_ms or at_ms < self._wakes_ms:
            self._wakes_ms = at_ms
            self._timer(max(at_ms - self._groups.now_ms(), 1) / 1000, lambda: self._end_late(at_ms))

    def _end_late(self, at_ms: int) -> None:
        """Answer the requests whose deadline is near with the shard's revision."""
        if at_ms != self._wakes_ms:
            return  # an earlier look was planned since
        self._wakes_ms = self._step_bytes = 0
        now_ms = self._groups.now_ms()
        for group in list(self._waiting):
            self._answer_polls(group, lambda poll: self._final_reply(poll) if poll.until_ms <= now_ms else None)
        for poll in [poll for poll in self._file_reads.queue if poll.until_ms <= now_ms]:
            self._file_reads.fail(poll, "reading the history files takes too long")
        if self._waiting or self._file_reads.queue:
            self._schedule_timeout(
                min(poll.until_ms for poll in chain(*self._waiting.values(), self._file_reads.queue))
            )

    def _final_reply(self, poll: Poll) -> Reply:
        replica, state = self._shard_of(poll.request)
        if replica is None or state is None:
            return self._without_shard(poll)
        if (reply := self._reply(poll)) is not None:
            return reply
        role = self._groups.role(replica.group)
        if role is None or not role.leader:
            return replies.not_leader(poll.request, self._shards.hints, role)
        return _with_term(_done(poll.request, state, poll.seen), replica)


def _lacks_witness(replica: Replica, witness: TermPoint) -> bool:
    return lacks_point(replica.machine.kept_row(NAMED_TERMS_KEY), witness.term_id, witness.revision)


def _with_term(reply: Reply, replica: Replica) -> Reply:
    """The reply with the id of the term that covers its changes, if the shard names its terms."""
    row = replica.machine.kept_row(NAMED_TERMS_KEY)
    if row is not None and reply.code == Status.OK:
        reply.value += ShardChanges(term_id=term_id_at(row, reply.revision)).SerializeToString()
    return reply


def _split_message(split: HistorySplits) -> bytes:
    """A serialised `ShardChanges`. A child's revisions count from the split, and its log begins at `FIRST_INDEX`."""
    revision, time_ms, _, count = split
    message = ShardSplit(revision=revision, shard_count=count, child_revision=revision + FIRST_INDEX, time_ms=time_ms)
    return ShardChanges(split=message).SerializeToString()


def _done(
    request: Operation, state: ShardState, upto: int, *, changes: bytes = b"", compacted: str = "", newest: int = 0
) -> Reply:
    """The reply with a shard's changes up to a revision.

    `changes`: a serialised `ShardChanges`, which protobuf joins with the rest of the answer.
    """
    index = state.shard_index
    count = state.shard_count
    rest = ShardChanges(upto=upto, shard_index=index, shard_count=count, compacted=compacted)
    if request.changes.strong or newest > upto:
        rest.newest = newest or upto
    return replies.done(request, changes + rest.SerializeToString(), revision=upto)
