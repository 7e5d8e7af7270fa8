"""Every change of the cluster's metadata, as a value; a module for each subject.

A command carries a request or an observation. `transitions.apply` works out what follows from it (placement, ids,
epochs, decisions), the same on every coordinator. `transitions.COMMANDS` has the name of each command in the log.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TypeVar

from flotta_cluster.features import Feature

from flotta_coordinator.core.codec import later


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterCommand:
    """Base of all commands. Each is a frozen dataclass."""

    author: str = later("")  # who requested it, as in "credential ann"; "": unknown or automatic
    coded: bool = later(False)  # its decisions are stored as a kind with arguments, instead of a sentence
    seed: int = later(0)  # random; the uids of the tables that it creates follow from it. 0: they get none
    group_min: int = later(0)  # groups are numbered from here on, at least (`group_skip.py`)


C = TypeVar("C", bound=ClusterCommand)


def with_known_author(command: C, level: int) -> C:
    """The command, without its author if a coordinator does not know that field. `level`: what all of them know."""
    return replace(command, author="") if command.author and level < Feature.AUTHORS.level else command


def with_coded_decisions(command: C, level: int) -> C:
    """The command, marked as `coded` if every coordinator knows that field. `level`: what all of them know."""
    return replace(command, coded=True) if level >= Feature.CODED_DECISIONS.level else command
