"""The features that the previous release lacks, each with the release level that added it. Pure.

A leader uses a feature only while the cluster uses that level, and every member of its group has reported it
(`flotta_consensus/levels.py`).
The comments name the coordinators' commands and fields. `flotta_storage/command_registry.py` names the feature of each
command in a shard's log.

Invariant: the level of a released feature never changes. A new feature gets a level above all released ones, and
is deleted once the floor reaches it.
"""

from __future__ import annotations

import enum
import re
from typing import Final

# The floor: the previous release, and its level. `make release` requires that it is raised after each minor release.
FLOOR_RELEASE: Final = "0.10.0"
FLOOR: Final = 35


@enum.unique
class Feature(enum.Enum):
    """Something new in logs or stored data, with the release level that added it.

    `label` completes messages such as "node-1 runs a release without ...".
    """

    # declare_index; `skips_invalid` in index definitions
    DECLARED_INDEXES = 36, "changes to the strictness of an index"
    # `derives_grants` of finish_upgrade; `derived` of grants; `saved_limits` of tables
    DERIVED_GRANTS = 37, "implicit permissions"
    STORED_SIGN_OUTS = 37, "stored sign-outs"  # set_sign_outs
    BOUND_CERTIFICATES = 37, "client certificates as credentials"  # bind_certificate, unbind_certificate
    REVISION_EPOCHS = 37, "revisions that a restore does not reuse"  # of the embedded database
    PRIVATE_MAP = 37, "a shard map that needs a permission"  # stores nothing; 0.10.0 reads it without a token
    SUMS = 37, "sums and group_by"  # stores nothing; a node of 0.10.0 would only count
    LOGGED_RULES = 37, "read-only tables in the logs of their shards"
    CREATION_TIMES = 37, "the step restore"
    BOUNDED_ADDS = 37, "t.add and bounds on increments"
    EXPIRY_TIMES = 37, "expire_at and keep_expiry"
    DEFAULT_TTLS = 37, "default TTLs of tables"  # `default_ttl_ms` of table options

    def __init__(self, level: int, label: str) -> None:
        self.level = level
        self.label = label


def waits_for_finish(label: str) -> str:
    """The message for a feature that this release has, but whose level the cluster does not use yet."""
    return f"the upgrade is not finished, so the cluster cannot use {label} yet: run `flotta upgrade finish`"


def release_order(release: str) -> tuple[int, ...]:
    """A sort key for versions. A build from changed sources, as `1.2.3+s52a814ec`, comes after its release. Text that
    is no version comes first."""
    match = re.match(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})(\+?)", release)
    if match is None:
        return ()
    *numbers, plus = match.groups()
    return (*map(int, numbers), len(plus))


def is_below_floor(release: str) -> bool:
    return release_order(release) < release_order(FLOOR_RELEASE)


def below_floor_message(who: str) -> str:
    return (
        f"{who} runs a release before {FLOOR_RELEASE}, which cannot share a cluster with this one: upgrade it to "
        f"{FLOOR_RELEASE} first, or stop it and start it with this release"
    )
