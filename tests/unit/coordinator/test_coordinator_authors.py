"""The author of a change is in its log entry, decisions and operation, but only if every coordinator supports the
field.
"""

from __future__ import annotations

from dataclasses import replace

import pytest
from flotta_coordinator.core.codec import decode, encode, to_plain
from flotta_coordinator.core.commands.access_commands import CreateCredential
from flotta_coordinator.core.commands.node_commands import DrainNode, RegisterNode
from flotta_coordinator.core.commands.table_commands import CreateTable
from flotta_coordinator.core.state import Decision
from flotta_coordinator.core.transitions import decode_commands, encode_commands
from flotta_runtime.security.requested_by import CHARS_MAX, HEADER, REQUESTED_BY, author_metadata, author_of

from tests.harness.cluster.planner_world import World
from tests.unit.coordinator.scripted_pipeline import register, running
from tests.unit.coordinator.table_steps import world_of

ANN = "credential ann"


def test_decisions_and_operation_record_the_request_author() -> None:
    world = world_of()
    before = len(world.state.decisions)
    world.do(DrainNode(next(iter(world.state.nodes)), draining=True, author=ANN))
    world.do(CreateTable("orders", 1, 3, "", author="the admin key"))
    made = [(decision.kind, decision.by) for decision in world.state.decisions[before:]]
    assert made == [("node-draining", ANN), ("table-created", "the admin key"), ("shard-created", "the admin key")]
    assert [operation.by for operation in world.state.operations.values()] == [ANN]


def test_automatic_decisions_and_operation_completion_have_no_author() -> None:
    world = World()
    for name in "abcd":
        world.join(name)
    world.create(2, 3)
    world.do(DrainNode("a", draining=True, author=ANN))
    ordered = len(world.state.decisions)
    assert world.state.decisions[-1].by == ANN
    world.converge(100)
    later = world.state.decisions[ordered:]
    assert "operation-done" in {decision.kind for decision in later} and {decision.by for decision in later} == {""}
    assert [operation.by for operation in world.state.operations.values()] == [ANN], "it keeps its author"


def test_access_log_records_the_author() -> None:
    world = world_of()
    world.do(CreateCredential("billing", "", ANN, author=ANN))
    assert [(entry.reason, entry.by) for entry in world.state.access_log] == [(f"{ANN} created it", ANN)]


def test_author_is_logged_only_if_there_is_one() -> None:
    plain = RegisterNode("node-1", "h:1", "")
    ordered = replace(plain, author=ANN)
    assert decode_commands(encode_commands([ordered])) == [ordered]
    assert to_plain(plain) == {"node_id": "node-1", "address": "h:1", "zone": ""}


def test_row_without_author_matches_earlier_releases() -> None:
    decision = Decision(1, 2, 3, "node-added", "node-1", "an operator registered it")
    assert "by" not in to_plain(decision)
    named = replace(decision, by=ANN)
    assert decode(Decision, encode(named)) == named


async def test_a_command_is_logged_with_the_author_of_its_task() -> None:
    async with running() as bench:
        REQUESTED_BY.set(ANN)
        await bench.pipeline.submit(register(1))
        REQUESTED_BY.set("")
        await bench.pipeline.submit(register(2))
        assert bench.group.logged() == [[replace(register(1), author=ANN)], [register(2)]]


@pytest.mark.parametrize(
    ("sent", "by"),
    [
        (ANN, ANN),
        (ANN.encode(), ANN),
        ("ann\n\x1b[31m red", "ann[31m red"),
        (b"ann\xff", "ann"),
        ("ann\u00e9\ufffd", "ann"),
        ("a" * 5_000, "a" * CHARS_MAX),
        ("", ""),
    ],
)
def test_the_name_in_a_request_is_short_and_printable(sent: str | bytes, by: str) -> None:
    assert author_of((("x-other", "bob"), (HEADER, sent))) == by


def test_request_carries_the_author_of_its_task() -> None:
    assert author_of(None) == author_of(()) == ""
    before = REQUESTED_BY.set(ANN)
    assert author_metadata() == ((HEADER, ANN),)
    REQUESTED_BY.reset(before)
    assert author_metadata() == ()
