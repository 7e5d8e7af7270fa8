"""The command `kv.calls@1`: the writes of functions that ran one after the other over one state (`call_txn.py`). Pure.

All writes happen at one revision, if all rows and ranges that the functions have read are unchanged. Otherwise nothing
happens, and the leader runs the functions again. They may have read rows of the round before them when that was not
committed yet. Then that round must have been done, and its rows must still be there.

Nothing happens either if one of the request ids was answered before, or must be refused, since later functions may have
read what its call wrote. The leader gives that call its first answer or the refusal, and runs the others again.

Invariants: the result does not depend on the entries that are applied together with this one. Rows that are only
compared do not stay in memory, and are read a few at a time. Request ids are recorded as by `kv.txn`, which logged
calls in earlier releases.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain, repeat
from typing import Any, Final

from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_proto.flotta.calls_pb2 import CallDone, CallRound, ReadRange
from flotta_proto.flotta.txn_pb2 import CommitResponse
from flotta_replica.api import Command, Overlay
from flotta_replica.codec import command_encoder
from flotta_replica.dedup import fingerprint, row_key

from flotta_storage.core import keys
from flotta_storage.core.ledger import read_ledger
from flotta_storage.core.locking.key_locks import Footprint, blocker
from flotta_storage.core.noted_changes import NotedChange
from flotta_storage.core.rows import RowHeader, encode_row, header_of, headers_of
from flotta_storage.core.shard_state import ShardState, Stage, read_state
from flotta_storage.txns.request_ids import earlier_outcomes, record_outcomes
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome, add_to_history, kept_outcome

CALLS: Final = "kv.calls"
CALLS_VERSION: Final = 1

_encode = command_encoder(CALLS, CALLS_VERSION)
_NAME = struct.Struct(">QQ")
_REVISION = struct.Struct(">Q")
_Headers = dict[bytes, RowHeader | None]


class RoundKind(enum.IntEnum):
    """How the application of a round of function calls ended. Everything but DONE changed nothing."""

    DONE = 1
    SHARD_MOVED = 2
    CHANGED = 3  # a row or range that the functions have read is different
    ANSWERED = 4  # some request ids were answered before, or are refused
    LOCKED = 5  # a transaction across shards has locked a key
    REFUSED = 6  # its only call violates an index; the refusal is in `earlier`, and is recorded


@dataclass(slots=True)
class RoundOutcome:
    """The result of applying a round of function calls.

    `earlier`: the first answers or refusals, if the kind is ANSWERED, each with its position in `CallRound.done`.
    """

    kind: RoundKind
    revision: int
    earlier: tuple[tuple[int, TxnOutcome], ...] = ()
    vote: int = 0  # of the part that has LOCKED a unique value


def round_name(term: int, number: int, *, is_single: bool) -> bytes:
    """No two rounds have one name: a term has one leader, and a restarted leader leads only in a later term."""
    return _NAME.pack(term, number) + b"1" * is_single


def is_single_call(calls: CallRound) -> bool:
    """Whether the round is marked as having one call, which is then to blame for all of its writes."""
    return len(calls.name) > _NAME.size


def done_of(key: bytes, request_id: str, call: bytes, stored_answer: bytes) -> CallDone:
    """The record of a call with a request id. `stored_answer`: its serialised `flotta.txn.v1.Told`."""
    request = request_id.encode()
    answer = CommitResponse(succeeded=True, answer=stored_answer).SerializeToString()
    return CallDone(key=key, request_id=request, fingerprint=fingerprint(b"call", key, request, call), answer=answer)


def calls_payload(stamp_ms: int, entry: CallRound) -> bytes:
    return _encode(stamp_ms, entry.SerializeToString())


def apply_calls(overlay: Overlay, commands: Sequence[Command]) -> list[Any]:
    """A run of `kv.calls@1` in log order."""
    state = read_state(overlay)
    if state is None:
        return [RoundOutcome(RoundKind.SHARD_MOVED, command.revision) for command in commands]
    return [_apply(overlay, command, state, CallRound.FromString(command.args)) for command in commands]


def _apply(overlay: Overlay, command: Command, state: ShardState, calls: CallRound) -> RoundOutcome:
    revision = command.revision
    now_ms = command.now_ms
    if calls.epoch != state.epoch or state.sealed:
        return RoundOutcome(RoundKind.SHARD_MOVED, revision)
    outcomes = earlier_outcomes(overlay, state, command, calls.done)
    earlier = tuple((place, outcome) for place, outcome in enumerate(outcomes) if outcome is not None)
    if earlier:
        return RoundOutcome(RoundKind.ANSWERED, revision, earlier)
    table = state.table.encode()
    guards = [row_key(table, done.key, done.request_id) for done in calls.done]
    if len(set(guards)) < len(guards):  # a call and its retry, which no leader logs together
        return RoundOutcome(RoundKind.CHANGED, revision)
    if (ledger := read_ledger(overlay)).parts and blocker(overlay, ledger, footprint_of_round(calls), command.now_ms):
        return RoundOutcome(RoundKind.LOCKED, revision)
    used = chain(calls.read, calls.read_after, calls.put, calls.deleted)
    headers = headers_of(overlay, map(keys.data_key, used))
    if not _is_unchanged(overlay, calls, headers, now_ms):
        return RoundOutcome(RoundKind.CHANGED, revision)
    _store(overlay, command, calls, headers)
    if calls.name:
        overlay.put(keys.CALLS_KEY, calls.name + _REVISION.pack(revision))
    answers = [kept_outcome(TxnOutcome(TxnKind.DONE, revision, done.answer)) for done in calls.done]
    record_outcomes(overlay, state, command, calls.done, answers)
    if state.stage is Stage.SOURCE:
        touched = [keys.data_key(key) for key in (*calls.put, *calls.deleted)]
        add_to_history(overlay, revision, [*touched, *guards])
    return RoundOutcome(RoundKind.DONE, revision)


def _is_unchanged(overlay: Overlay, calls: CallRound, headers: _Headers, now_ms: int) -> bool:
    """Whether all rows and ranges are as the functions have read them."""
    previous = _revision_of(overlay, calls.after) if calls.after else 0
    if (calls.read_after and not previous) or len(calls.values) != len(calls.put):
        return False
    for key, version in chain(zip(calls.read, calls.versions, strict=True), zip(calls.read_after, repeat(previous))):
        header = headers[keys.data_key(key)]
        if version != (0 if header is None or header.expired(now_ms) else header.version):
            return False
    return all(_is_as_read(overlay, read_range, now_ms) for read_range in calls.ranges)


def _store(overlay: Overlay, command: Command, calls: CallRound, headers: _Headers) -> None:
    """A key that is both deleted and put gets a new creation time."""
    now_ms = command.now_ms
    values = dict(zip(map(keys.data_key, calls.put), calls.values, strict=True))
    deleted = set(map(keys.data_key, calls.deleted))
    puts: list[tuple[bytes, bytes | None]] = []
    deletes: list[tuple[bytes, bytes | None]] = []
    for stored_key, header in headers.items():
        if stored_key in values:
            create_ms = (
                now_ms if header is None or header.expired(now_ms) or stored_key in deleted else header.create_ms
            )
            puts.append((stored_key, encode_row(command.revision, create_ms, now_ms, 0, values[stored_key])))
        elif stored_key in deleted and header is not None:
            deletes.append((stored_key, None))
        else:
            continue
        if header is not None and header.expire_ms:
            overlay.delete(keys.expiry_key(header.expire_ms, stored_key[len(keys.DATA_PREFIX) :]))
    if changed := puts + deletes:
        overlay.write(dict(changed))
        overlay.note(NotedChange(command.revision, now_ms, changed))


def footprint_of_round(calls: CallRound) -> Footprint:
    ranges = [(read_range.key, read_range.range_end) for read_range in calls.ranges]
    return Footprint({*calls.read, *calls.read_after}, {*calls.put, *calls.deleted}, ranges)


def _revision_of(overlay: Overlay, name: bytes) -> int:
    """The revision of the last round, if it has this name; otherwise 0."""
    last = overlay.get(keys.CALLS_KEY)
    if last is None or last[: -_REVISION.size] != name:
        return 0
    revision: int = _REVISION.unpack_from(last, len(name))[0]
    return revision


def _is_as_read(overlay: Overlay, wanted: ReadRange, now_ms: int) -> bool:
    """Whether a range has the same rows and versions as when it was read. One extra row decides it."""
    versions = []
    for place, (row, raw) in enumerate(overlay.pass_over(*keys.data_bounds(wanted.key, wanted.range_end))):
        if place == wanted.rows:
            return False
        header = header_of(raw)
        if not header.expired(now_ms):
            versions.append((row[len(keys.DATA_PREFIX) :], header.version))
    return digest_of_rows(versions) == wanted.digest
