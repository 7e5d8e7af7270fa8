"""The declarations of the log's commands, and the features that they need."""

from __future__ import annotations

from flotta_cluster.features import Feature
from flotta_consensus.levels import LEVEL
from flotta_storage.command_registry import COMMANDS, new_registry

RELEASED = {
    0: "absorb@1 copy@1 expire@1 follow@1 let_go@1 load@1 merge@1 prune@1 seal@1 split@1 unfollow@1 write@1",
    4: "txn@1",
    5: "calls@1",
    6: "clear@1 expire@2",
    11: "mirror@1",
    14: "import_ids@1 term@1",
    16: "reopen@1",
    17: "mirror@2 prune@2",
    18: "decide@1 fence@1 finish@1 prepare@1",
    19: "expire@3",
    20: "decide@2 expire@4 prepare@2 seal@2",
    22: "build_index@1 index@1",
    23: "take@1",
}


def test_released_levels_keep_their_commands() -> None:
    """An older node reports such a level, and exits at any other command."""
    expected = {f"kv.{name}": level for level, names in RELEASED.items() for name in names.split()}
    expected["shard.takeover@1"] = 0
    declared = {command.full_name: command.feature.level for command in COMMANDS}
    assert {name: level for name, level in declared.items() if level <= max(RELEASED)} == expected


def test_registry_has_only_declared_commands() -> None:
    registered = {name for name in new_registry().names() if not name.startswith("flotta.")}
    assert registered == {command.full_name for command in COMMANDS}


def test_no_level_is_skipped() -> None:
    assert {feature.level for feature in Feature} == {0, *range(2, LEVEL + 1)}
