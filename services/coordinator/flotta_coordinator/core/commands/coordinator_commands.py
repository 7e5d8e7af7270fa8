"""Commands about the coordinators themselves: the name of their cluster, and its membership."""

from __future__ import annotations

from dataclasses import dataclass

from flotta_coordinator.core.codec import later
from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.state import Roster, RosterMember


@dataclass(frozen=True, slots=True)
class FoundCluster(ClusterCommand):
    """Record the id of a new cluster, which the coordinators agreed on when they founded it."""

    cluster_id: str


@dataclass(frozen=True, slots=True)
class FinishUpgrade(ClusterCommand):
    """Raise the cluster's level in use."""

    level: int
    derives_grants: bool = later(False)  # turns `Feature.DERIVED_GRANTS` on; a level alone changes no transition


@dataclass(frozen=True, slots=True)
class RecoverCoordinators(ClusterCommand):
    """One coordinator continues alone, because the quorum is permanently lost, or has only an outdated log. No leader
    logs this command: it is in the entry with which that coordinator begins."""

    node_id: str
    node_num: int
    store_id: str
    last_index: int  # the end of its log before the recovery
    gone: tuple[str, ...]  # coordinators that are permanently lost, according to the operator
    given_up: tuple[str, ...]  # coordinators that still answer; none of them has a more complete log
    seen_map_version: int  # the newest that the coordinators and storage nodes that answered had seen
    # The roster to continue with; empty if the survivor knows of no change.
    roster: Roster = later(Roster())  # noqa: RUF009 - `later` makes a field


@dataclass(frozen=True, slots=True)
class ReplaceCoordinator(ClusterCommand):
    """Give up the data directory of a coordinator that is permanently lost; the others have a quorum."""

    node_id: str
    place: int  # position among the configured coordinators, from 1
    node_num: int  # the lost directory's number


@dataclass(frozen=True, slots=True)
class AdmitCoordinator(ClusterCommand):
    """Let an empty data directory take the place of a coordinator that was given up."""

    node_id: str
    place: int  # position among the configured coordinators, from 1
    store_id: str


@dataclass(frozen=True, slots=True)
class Newcomer:
    """The empty data directory of a coordinator that is being added."""

    node_id: str
    place: int
    store_id: str


@dataclass(frozen=True, slots=True)
class BeginRosterChange(ClusterCommand):
    """Begin to add and remove coordinators."""

    version: int  # of the roster that the leader has checked
    members: tuple[RosterMember, ...]  # the present ones; those that stay are the same in `target`
    target: tuple[RosterMember, ...]
    newcomers: tuple[Newcomer, ...]


@dataclass(frozen=True, slots=True)
class EndRosterChange(ClusterCommand):
    """Keep the target, or the old members if `cancelled`, and give up the other data directories."""

    version: int  # of the roster that the leader has checked
    cancelled: bool
