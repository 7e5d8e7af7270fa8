"""The declarations of the log's commands, and the features that they need."""

from __future__ import annotations

from flotta_cluster.features import FLOOR, Feature
from flotta_consensus.levels import LEVEL
from flotta_storage.command_registry import COMMANDS, new_registry

from tests.releases.stored_formats import later_elements


def test_commands_that_the_previous_release_lacks_name_their_feature() -> None:
    """A node of that release exits at such a command."""
    listed = {element: Feature[text] for element, text in later_elements().items() if element.startswith("command:")}
    assert {f"command:{command.full_name}": command.feature for command in COMMANDS if command.feature} == listed


def test_registry_has_only_declared_commands() -> None:
    registered = {name for name in new_registry().names() if not name.startswith("flotta.")}
    assert registered == {command.full_name for command in COMMANDS}


def test_features_have_each_level_above_the_floor_and_no_other() -> None:
    assert {feature.level for feature in Feature} == set(range(FLOOR + 1, LEVEL + 1))
