"""Every change of the cluster's metadata, as a value; a module for each subject.

A command carries a request or an observation. `transitions.apply` works out what follows from it (placement, ids,
epochs, decisions), the same on every coordinator. `transitions.COMMANDS` has the name of each command in the log.
"""

from __future__ import annotations

from dataclasses import dataclass

from flotta_coordinator.core.codec import later


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterCommand:
    """Base of all commands. Each is a frozen dataclass."""

    author: str = later("")  # who requested it, as in "credential ann"; "": unknown or automatic
    coded: bool = later(False)  # its decisions are stored as a kind with arguments, instead of a sentence
    seed: int = later(0)  # random; the uids of the tables that it creates follow from it. 0: they get none
    group_min: int = later(0)  # groups are numbered from here on, at least (`group_skip.py`)
