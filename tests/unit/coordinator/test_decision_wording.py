"""Decisions are stored as a code with arguments once every coordinator can read that, and worded for display."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import flotta_coordinator
import pytest
from flotta_coordinator.core import codec
from flotta_coordinator.core.commands.node_commands import RegisterNode
from flotta_coordinator.core.decision_arguments import Argument, arguments_of
from flotta_coordinator.core.decisions.older_wording import STORED_SENTENCES
from flotta_coordinator.core.decisions.templates import field_names, fill
from flotta_coordinator.core.decisions.wording import SENTENCES
from flotta_coordinator.core.draft import Draft
from flotta_coordinator.core.state import ClusterState, Decision
from flotta_coordinator.core.transitions import apply
from flotta_coordinator.wire import decision_message


def registration(*, coded: bool) -> Decision:
    command = RegisterNode("node-1", "h:1", "", coded=coded)
    (decision,) = apply(ClusterState(), command, 5).state.decisions
    return codec.decode(Decision, codec.encode(decision))


def test_old_entries_replay_without_the_new_fields() -> None:
    command = RegisterNode("node-1", "h:1", "")
    assert "coded" not in codec.to_plain(command)
    row = codec.to_plain(registration(coded=False))
    assert sorted(row) == ["kind", "map_version", "number", "reason", "subject", "time_ms"]
    assert row["reason"] == "node-1 was registered at h:1"


def test_new_words_apply_to_stored_decisions(monkeypatch) -> None:
    decision = registration(coded=True)
    assert decision.reason == ""
    assert decision_message(decision).reason == "node-1 was registered at h:1"
    monkeypatch.setitem(SENTENCES, "node-registered", "{address} is now {subject}")
    assert decision_message(decision).reason == "h:1 is now node-1"
    assert registration(coded=True) == decision


def test_sentences_use_only_arguments_that_are_stored() -> None:
    for code, stored in STORED_SENTENCES.items():
        assert field_names(SENTENCES[code]) <= field_names(stored) | {"subject"}, code


def test_new_decision_needs_no_sentence_for_older_releases(monkeypatch) -> None:
    """Services try a command before the pipeline marks it as `coded`."""
    monkeypatch.setitem(SENTENCES, "node-touched", "{subject} was touched {times:count time}")
    draft = Draft(ClusterState(), 5)
    draft.decide("node-touched", "node-1", times=2)
    assert draft.last_decision() == "node-1 was touched 2 times"
    with pytest.raises(KeyError):
        draft.decide("node-misspelt", "node-1")


def recording_calls() -> Iterator[tuple[str, ast.Call]]:
    """Each code that a transition names in a call, with that call."""
    for path in Path(flotta_coordinator.__file__).parent.glob("core/**/*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call) and getattr(node.func, "attr", "") in ("decide", "log_access"):
                for part in ast.walk(node.args[0]):
                    if isinstance(part, ast.Constant):
                        yield part.value, node


def test_every_call_has_a_sentence_and_its_arguments() -> None:
    """A coded decision is stored without being worded, so a missing argument would fail only when it is shown."""
    calls = list(recording_calls())
    assert "node-dead/stuck" in dict(calls)
    for code, call in calls:
        names = {keyword.arg for keyword in call.keywords} | {"subject"}
        fill(SENTENCES[code], {name: Argument(name, "1") for name in names})


@pytest.mark.parametrize(
    ("template", "values", "sentence"),
    [
        ("{n:count shard} {n:is|are} lost", {"n": 1}, "1 shard is lost"),
        ("{n:count shard} {n:is|are} lost", {"n": 0}, "0 shards are lost"),
        ("{nodes} {nodes:is|are} lost", {"nodes": ["a", "b"]}, "a, b are lost"),
        ("a move[ to {nodes}]", {"nodes": None}, "a move"),
        ("a move[ to {nodes}]", {"nodes": ["a"]}, "a move to a"),
        ("at {address}[ in {zone}]", {"address": "[::1]:7 {zone} \\1"}, "at [::1]:7 {zone} \\1"),
    ],
)
def test_template_is_filled(template, values, sentence) -> None:
    assert fill(template, {argument.name: argument for argument in arguments_of(values)}) == sentence
