"""How a command of a shard's log is declared. `command_registry.py` has the declarations. Pure."""

from __future__ import annotations

import enum
from typing import NamedTuple

from flotta_cluster.features import Feature
from flotta_replica.api import VectorHandler


class Effect(enum.Flag):
    """The possible effects of a command besides changing rows. The first four reach Rust as generated code.

    The Raft host answers puts before earlier entries are applied, so a missing effect can acknowledge a wrong result.
    `CHANGES_SHARD` is always safe, but each such entry takes its shard off the fast path until it is applied."""

    NONE = 0
    CHANGES_SHARD = enum.auto()  # such as its epoch or indexes; includes the next two
    RECORDS_IDS = enum.auto()  # request ids, which `native/src/kv/effects.rs` must find in the entry
    LOCKS_KEYS = enum.auto()  # its arguments are a `Prepare`
    PASSES_LOCKS = enum.auto()  # a step of a two-phase commit, which never waits for a lock
    CLEARS_RANGES = enum.auto()  # deletes rows without reading them
    ADDS_UNCHECKED_ROWS = enum.auto()  # unique indexes must be verified again


class LogCommand(NamedTuple):
    """The declaration of a command of a shard's log: its name, version, effects and handler."""

    name: str
    version: int
    effects: Effect
    handler: VectorHandler | None = None  # None: the applier has the command (`applier/`)
    feature: Feature | None = None  # all replicas must know it before a leader proposes the command

    @property
    def full_name(self) -> str:
        return f"{self.name}@{self.version}"
