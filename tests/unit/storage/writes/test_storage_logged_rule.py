"""The rule of a table in its shards' logs: when it is logged, what children inherit, and what a leader refuses."""

from __future__ import annotations

import pytest
from flotta_consensus.api import EntryKind, LogEntry
from flotta_proto.flotta.mirror_pb2 import Progress
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_replica.machine import Machine
from flotta_storage.core import keys
from flotta_storage.core.logged_rule import LoggedRule, Restriction, decode_rule, is_due, row_at_split, rule_payload
from flotta_storage.split.split_commands import Child, Split, SplitKind, split_payload

from tests.unit.storage.mirror_node import Node
from tests.unit.storage.mirror_shard import Shard
from tests.unit.storage.mirror_support import first_page, gone, row, step

NONE = Restriction.NONE
READ_ONLY = Restriction.READ_ONLY
STOPPED = READ_ONLY | Restriction.MIRROR_STOPPED


def apply(machine: Machine, payload: bytes) -> object:
    entry = LogEntry(machine.applied_index() + 1, machine.applied_term(), EntryKind.NORMAL, payload)
    return machine.apply_many([entry])[0]


@pytest.mark.parametrize(
    ("logged", "known", "requested_version", "expected"),
    [
        (LoggedRule(), LoggedRule(5, READ_ONLY), 0, False),  # such as a mirror or a restore
        (LoggedRule(), LoggedRule(5, READ_ONLY), 5, True),
        (LoggedRule(), LoggedRule(4, NONE), 5, False),  # the map has yet to arrive
        (LoggedRule(), LoggedRule(5, STOPPED), 0, True),
        (LoggedRule(3, READ_ONLY), LoggedRule(5, READ_ONLY), 0, False),
        (LoggedRule(3, READ_ONLY), LoggedRule(5, READ_ONLY), 5, True),  # it may have been writable at 4
        (LoggedRule(3, READ_ONLY), LoggedRule(5, NONE), 0, True),
        (LoggedRule(3, READ_ONLY), LoggedRule(2, NONE), 0, False),
    ],
)
def test_rule_is_logged_on_request_and_then_kept_current(
    logged: LoggedRule, known: LoggedRule, requested_version: int, expected: bool
) -> None:
    assert is_due(logged, known, requested_version) == expected


def test_late_entry_changes_nothing_and_no_entry_counts_as_a_write() -> None:
    machine = Shard(begun=False).machine
    apply(machine, rule_payload(LoggedRule(5, READ_ONLY)))
    apply(machine, rule_payload(LoggedRule(4, NONE)))
    assert decode_rule(machine.kept_row(keys.RULE_KEY)) == LoggedRule(5, READ_ONLY)
    assert machine.group_time_ms() == 0


@pytest.mark.parametrize("before", [LoggedRule(), LoggedRule(5, READ_ONLY)])
def test_children_inherit_the_same_row_however_long_the_split_stays_open(before: LoggedRule) -> None:
    machine = Shard(begun=False).machine
    apply(machine, rule_payload(before))
    assert apply(machine, split_payload(0, Split(2, 1, (1,), (Child("t1-1", 2, 1, 2),)))) is SplitKind.SPLIT
    revision = machine.revision(machine.applied_index())
    inherited = row_at_split(machine.kept_row(keys.RULE_KEY) or b"", revision)
    assert decode_rule(inherited) == before
    for later in (LoggedRule(6, NONE), LoggedRule(7, READ_ONLY)):
        apply(machine, rule_payload(later))
        stored = machine.kept_row(keys.RULE_KEY)
        assert (decode_rule(stored), row_at_split(stored, revision)) == (later, inherited)
    assert decode_rule(row_at_split(stored, revision + 10)) == later, "of a later split"


def test_leader_with_an_older_map_takes_no_step_of_a_stopped_mirror() -> None:
    node = Node()
    first = first_page([row(b"a", b"1")])
    node.progress(first)
    apply(node.machine, rule_payload(LoggedRule(node.map.version + 1, STOPPED)))
    deletion = step(first.after, Progress(copy=1, whole=True, revision=11), gone(b"a"))
    assert node.send(deletion).code == Status.UNAVAILABLE
    node.follow(1)  # a map that is as new as the entry decides alone
    assert node.progress(deletion) == deletion.after
