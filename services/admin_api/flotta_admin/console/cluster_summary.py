"""The summary tiles and sentences of the console's home page. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from flotta_cluster.health.map_survey import QUORUM_LOST_STATE
from flotta_cluster.health.overview import Overview
from flotta_cluster.text_format import count

from flotta_admin.cluster.counted_map import CountedMap
from flotta_admin.cluster.status import ProcessAnswers

SHARD_STATES = {
    "STABLE": "stable",
    "MOVING": "moving",
    "CREATING": "being created",
    QUORUM_LOST_STATE: "without a quorum",
}
GOOD = "good"
WARN = "warn"
BAD = "bad"


class StateCount(NamedTuple):
    """How many nodes, shards or other things are in one state."""

    text: str
    kind: str  # good, warn or bad


class SummaryTile(NamedTuple):
    """A tile of the console's home page: a total, and its parts by state."""

    name: str
    link: str
    total: int
    parts: Sequence[StateCount]


def headline(problems: int, warnings: int) -> StateCount:
    text = count(problems, "problem") if problems else "No problems"
    if warnings:
        text += f", {count(warnings, 'warning')}"
    if problems:
        return StateCount(text, BAD)
    return StateCount(text, WARN if warnings else GOOD)


def summary_tiles(overview: Overview, view: CountedMap) -> list[SummaryTile]:
    shards = view.survey
    nodes: dict[str, int] = {}
    replicas: dict[str, int] = {}
    for node in overview.nodes:
        nodes[node.status] = nodes.get(node.status, 0) + 1
        replicas[node.status] = replicas.get(node.status, 0) + node.replicas
    states = [
        StateCount(f"{number:,} {SHARD_STATES.get(state, state)}", _kind_of_shards(state))
        for state, number in sorted(shards.states.items(), key=lambda item: -item[1])
    ]
    if shards.without_leader:
        states.append(StateCount(f"{len(shards.without_leader):,} without a leader", BAD))
    if shards.thin:
        states.append(StateCount(f"{len(shards.thin):,} with too few replicas", WARN))
    return [
        SummaryTile("Nodes", "nodes", len(overview.nodes), _by_status(nodes, "")),
        SummaryTile("Tables", "tables", len(view.tables), ()),
        SummaryTile("Shards", "tables", sum(shards.states.values()), states),
        SummaryTile("Replicas", "nodes", sum(replicas.values()), _by_status(replicas, "on nodes marked ")),
    ]


def still_works(answers: ProcessAnswers) -> str:
    """What still works while the coordinators have no leader, in sentences."""
    sentences = []
    if answers.nodes:
        sentences.append(f"Storage nodes responding: {sum(answers.nodes.values())} of {len(answers.nodes)}.")
    if gateways := answers.gathered.others:
        serving = sum(answer.peer.up for answer in gateways)
        sentences.append(f"Gateways serving, as seen from this service: {serving} of {len(gateways)}.")
    if answers.is_served is False:
        return " ".join(("Reads and writes may also be unavailable.", *sentences))
    return " ".join(("Reads and writes continue wherever storage nodes and gateways are running.", *sentences))


def _by_status(numbers: Mapping[str, int], prefix: str) -> list[StateCount]:
    kinds = {"ALIVE": GOOD, "SUSPECT": WARN}
    return [
        StateCount(f"{number:,} {prefix}{status}", kinds.get(status, BAD)) for status, number in sorted(numbers.items())
    ]


def _kind_of_shards(state: str) -> str:
    return {"STABLE": GOOD, QUORUM_LOST_STATE: BAD}.get(state, WARN)
