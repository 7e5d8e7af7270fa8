"""What gateways, coordinators and admin services say about themselves when `flotta status` or the admin service asks
them. Pure.

A field that can be None is None if the process does not report it, or if its release cannot. The others are never
None. A release that an answer lacks is `UNKNOWN`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from flotta_proto.flotta import cluster_pb2
from flotta_proto.flotta.gateways_pb2 import GatewayList
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_cluster.health.connection_failures import ConnectionFailure

UNREACHABLE = "unreachable"
NO_ANSWER = "no answer"
OTHER_TLS = "other TLS settings"
"""The process runs, but its TLS settings do not fit those of the caller."""
UNRESOLVED = "name not resolved"
"""The host name has no address here, so nothing is known about the process."""
UNREADY = "not ready"
"""The process answers, but cannot do its work."""
BLOCKED_LOOP = "blocked"
"""The process runs, but its event loop is blocked."""
REPORTING = "heard of"
"""The process reports to the coordinators. Whether it can be reached from here is unknown."""
OTHER_SERVICE = "not a coordinator"
"""Another service listens at the address."""
TOO_OLD = "release too old"
"""The process runs a release that cannot share a cluster with this one."""
UNKNOWN = "unknown"
"""The release of a process that does not report it."""


@dataclass(frozen=True, slots=True)
class Peer:
    """A gateway, coordinator or admin service, and its state."""

    address: str
    state: str
    node_id: str = ""  # of a coordinator that leads; empty for all others
    term: int = 0
    release: str = ""  # empty if the process did not answer, or answered with an error
    why: str = ""  # as in `Diagnosis`
    failure_stage: str = ""  # at which a connection from here fails, as a `Stage`; empty: none, or unknown
    failure: str = ""  # the same for people
    member_id: str = ""  # of any coordinator that reports it

    @property
    def up(self) -> bool:
        """Whether the process does its work, as far as is known."""
        return self.state in ("serving", "leader", "follower", REPORTING)

    @property
    def answers(self) -> bool:
        """Whether the process itself answered, whatever it said."""
        return self.state not in (UNREACHABLE, NO_ANSWER, OTHER_TLS, UNRESOLVED, REPORTING)

    @property
    def seems_down(self) -> bool:
        """Whether nothing answers at the address, and no other reason for that is known."""
        return self.state in (UNREACHABLE, NO_ANSWER) and not self.why


class Diagnosis(NamedTuple):
    """Why a call has failed."""

    state: str
    why: str = ""  # with UNREACHABLE: the certificate whose dates are the reason, if any; with OTHER_TLS: what differs
    failure: ConnectionFailure | None = None

    def peer(self, address: str, release: str = "") -> Peer:
        stage = "" if self.failure is None else self.failure.stage.value
        text = "" if self.failure is None else self.failure.describe(address)
        return Peer(address, self.state, release=release, why=self.why, failure_stage=stage, failure=text)


class Health(NamedTuple):
    """What a process says about itself."""

    state: str  # "serving", or why not
    not_ready: str = ""  # why the process cannot do its work
    remark: str | None = None  # something that an operator should know; None: no answer, or one without a remark
    problem: str = ""  # what is wrong with the process though it serves: its certificate or heartbeats
    release: str = ""
    details: str = ""  # grpc's error; empty if the process reported its health
    address: str = ""  # a gateway's own, whichever address it was asked at; empty if it does not report it
    coordinators: Sequence[str] = ()  # the addresses in a gateway's settings; empty if it does not report them
    blocked_by: str = ""  # with BLOCKED_LOOP: the cause
    is_isolated: bool = False  # a gateway cannot reach most storage nodes


class GatewayAnswer(NamedTuple):
    """A gateway's answer to a status query."""

    peer: Peer
    health: Health


class CoordinatorAnswer(NamedTuple):
    """A coordinator's answer to a status query."""

    peer: Peer
    not_ready: str = ""
    notices: Sequence[pb.NodeNotice] = ()  # what the coordinator says is wrong with it
    map: pb.GetShardMapResponse | None = None
    nodes: pb.ListNodesResponse | None = None  # from the leader, with the notices of the nodes
    notes: cluster_pb2.ListNotesResponse | None = None
    gateways: GatewayList | None = None
    cluster_id: str = ""
    members: Sequence[str] = ()  # addresses of all coordinators, by its settings
    unreachable: Sequence[str] = ()  # the members that it cannot connect to
    member: str = ""  # the member at the address that was asked; empty: unknown
    blocked_by: str = ""  # as in `Health`
    peer_exits: Sequence[pb.NodeNotice] = ()  # why members among `unreachable` are down
    refusal: str = ""  # why the caller may not read the map
