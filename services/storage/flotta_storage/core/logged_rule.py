"""The row `RULE_KEY` and the command `kv.rule@1`: which writes a shard's table refused at one version of the map. Pure.

Nodes get the rules of tables from the map. A replica that is cut off from the coordinators misses a change, and can
still become leader. It cannot do that without the shard's committed entries, so those carry the rules that stop writes.

Invariants:
- The version in the row only grows.
- The row never allows what a node's own map forbids, and counts only on nodes whose map is older.
- Children inherit the rule that their parent had at the split, whenever they are made.
"""

from __future__ import annotations

import enum
import struct
from dataclasses import replace
from typing import Final, NamedTuple

from flotta_replica.api import Command, Overlay
from flotta_replica.codec import encode_command

from flotta_storage.core import keys
from flotta_storage.core.limits import TableRule
from flotta_storage.core.resharding.open_splits import decode_open_split

RULE: Final = "kv.rule"

_RULE: Final = struct.Struct(">QB")  # the entry's arguments, and the start of the row
_AT_SPLIT: Final = struct.Struct(">Q")  # may follow in the row: the revision of a split, and then the row at that time


class Restriction(enum.IntFlag):
    """The parts of a `TableRule` that stop writes. The values are stored."""

    NONE = 0
    READ_ONLY = 1
    MOVED = 2
    MIRROR_STOPPED = 4


class LoggedRule(NamedTuple):
    """The restrictions of a shard's table at a version of the map. Version 0: the shard has logged none."""

    map_version: int = 0
    restrictions: Restriction = Restriction.NONE

    def applied_to(self, rule: TableRule) -> TableRule:
        """An older rule, with these restrictions added."""
        restrictions = self.restrictions | restrictions_of(rule)
        return replace(
            rule,
            read_only=Restriction.READ_ONLY in restrictions,
            moved=Restriction.MOVED in restrictions,
            mirror_stopped=Restriction.MIRROR_STOPPED in restrictions,
        )


def restrictions_of(rule: TableRule | None) -> Restriction:
    restrictions = Restriction.NONE
    if rule is None:
        return restrictions
    if rule.read_only:
        restrictions |= Restriction.READ_ONLY
    if rule.moved:
        restrictions |= Restriction.MOVED
    if rule.mirror_stopped:
        restrictions |= Restriction.MIRROR_STOPPED
    return restrictions


def is_due(logged: LoggedRule, known: LoggedRule, requested_version: int) -> bool:
    """Whether a leader must log the rule that it knows. `requested_version`: the version for which a command waits, or
    0. Without a request, only a stopped mirror logs a first rule, so other shards store nothing."""
    if known.map_version <= logged.map_version:
        return False
    if logged.map_version < requested_version <= known.map_version:
        return True
    is_kept_current = logged.map_version > 0 or Restriction.MIRROR_STOPPED in known.restrictions
    return is_kept_current and known.restrictions != logged.restrictions


def decode_rule(row: bytes | None) -> LoggedRule:
    if not row:
        return LoggedRule()
    map_version, restrictions = _RULE.unpack_from(row)
    return LoggedRule(map_version, Restriction(restrictions))


def rule_payload(rule: LoggedRule) -> bytes:
    """The entry has no stamp, because a shard with a group time counts as written to."""
    return encode_command(RULE, 1, 0, _RULE.pack(*rule))


def log_rule(overlay: Overlay, command: Command) -> None:
    """Apply `kv.rule@1`."""
    row = overlay.get(keys.RULE_KEY) or b""
    if decode_rule(command.args).map_version <= decode_rule(row).map_version:
        return
    at_split = b""
    if (open_split := overlay.get(keys.SPLIT_KEY)) is not None:
        revision = decode_open_split(open_split).revision
        at_split = _AT_SPLIT.pack(revision) + row_at_split(row, revision)
    overlay.put(keys.RULE_KEY, command.args + at_split)


def row_at_split(row: bytes, revision: int) -> bytes:
    """The row for the children of the open split, which has this revision; empty if they get none."""
    at_split = row[_RULE.size :]
    if at_split.startswith(_AT_SPLIT.pack(revision)):
        return at_split[_AT_SPLIT.size :]
    return row[: _RULE.size]
