"""Settings of a coordinator."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, ClassVar, Final, Self

from flotta_cluster.cluster_limits import SHARDS_MAX
from flotta_cluster.text_format import duration
from flotta_runtime.config.setting_types import (
    DURATION,
    DurationMs,
    ListenAddress,
    NodeId,
    OptionalAddressList,
    PeerList,
    SizeBytes,
    env,
)
from flotta_runtime.config.settings import GrpcSettings, ProcessIdentity
from flotta_runtime.config.timers import TimerMs
from flotta_runtime.network.listening import all_interfaces
from pydantic import Field, model_validator

from flotta_coordinator.core.health.failure_detector import Timeouts
from flotta_coordinator.core.planner.plan_view import Policy
from flotta_coordinator.core.roster.change_requests import MEMBER_COUNTS
from flotta_coordinator.group import Coordinators

_REPLACEMENT_LATE_MS: Final = 6 * 3_600_000
_LEADER_SETTINGS: Final = (
    *("table_replicas", "replace_after_ms", "moves_max", "hand_overs_max"),
    *("disk_percent_max", "shard_bytes", "shards_max", "shards_max_tags", "check_every"),
)
"""Only the leader's values apply, so a difference changes the cluster's behaviour at an election."""

_ALONE = (("coordinator-1", "localhost:9001"),)

CHECK_EVERY_DEFAULT = 7 * 86_400_000
CheckPeriod = Annotated[int, Field(ge=0, le=3_650 * 86_400_000), DURATION]


def validate_check_period(period_ms: int) -> None:
    if 0 < period_ms < 1_000:
        raise ValueError(f"check_every must be 0 or at least 1s, not {period_ms}ms")


class CoordinatorSettings(GrpcSettings):
    """A coordinator: one of 1, 3 or 5 members that own the shard map together."""

    service: ClassVar[str] = "coordinator"

    node_id: NodeId = Field(
        default="coordinator-1",
        description="This coordinator's id in `peers`.",
        json_schema_extra=env("COORDINATOR_NODE_ID"),
    )
    peers: PeerList = Field(
        default=_ALONE,
        description="All coordinators as id=host:port, this one included, in the same order everywhere; 1, 3 or 5. "
        "Ids and order are fixed at the first start, until `flotta coordinator change` replaces this list. "
        "A new coordinator refuses to start if the others belong to different clusters.",
    )
    join: OptionalAddressList = Field(
        default=(),
        description="Addresses of a running cluster's coordinators. With an empty data directory, this coordinator "
        "then waits as a spare until it is added, and never founds a cluster. Set by `flotta server`.",
    )
    auto_grow: bool = Field(
        default=False,
        description="Add two spare coordinators when the third machine joins, keep all replicas on the first machine "
        "until then, and replace the coordinators of retired machines. Set by `flotta server`.",
    )
    listen: ListenAddress = Field(
        default="0.0.0.0:0",
        description="host:port the gRPC server binds.",
        json_schema_extra={"chosen": "all interfaces, with the port that `peers` has for it"},
    )
    data_dir: Path = Field(
        default=Path("data/coordinator-1"), description="Directory of this coordinator's log and state."
    )
    hold_upgrade: bool = Field(
        default=False,
        description="At the first start of a new release, keep the cluster able to return to the previous "
        "one until `flotta upgrade finish`. The hold is stored.",
        json_schema_extra=env("FLOTTA_HOLD_UPGRADE"),
    )
    table_replicas: int = Field(default=3, ge=1, le=16, description="Default replication factor of new tables.")
    watchers_max: int = Field(default=10_000, ge=1, description="Maximum number of open WatchShardMap streams.")
    election_timeout_ms: DurationMs = Field(
        default=1_000,
        description="Raft election timeout, in ms. Each follower waits a random time of up to twice this.",
    )
    recover_after_ms: DurationMs = Field(
        default=60_000,
        description="How long a storage node must be DEAD, in ms, before `flotta recover --unsafe` treats it as lost.",
    )

    replace_after_ms: DurationMs = Field(
        default=300_000,
        description="The replicas of a storage node that is DEAD for this long, in ms, are replaced on other nodes, if "
        "their shards still have a quorum. If the node is being drained, replacement starts immediately.",
    )
    settle_ms: DurationMs = Field(
        default=30_000,
        description="The planner moves replicas to a storage node, and prefers it as a leader, once it has been ALIVE "
        "for this long, in ms. Each further return within an hour doubles that, up to 64 times as long. For "
        "this time after an unplanned leader change, balancing is also paused.",
    )
    moves_max: int = Field(
        default=8,
        ge=0,
        le=4_096,
        description="The planner starts a move only while fewer than this many shards are moving; 0: never.",
    )
    moves_per_node_max: int = Field(
        default=2,
        ge=1,
        le=4_096,
        description="Maximum concurrent planner moves in which one storage node gains a replica, or loses one to a "
        "drain or to balancing.",
    )
    hand_overs_max: int = Field(
        default=4, ge=0, le=4_096, description="Maximum concurrent leadership transfers by the planner; 0: none."
    )
    disk_percent_max: int = Field(
        default=80,
        ge=1,
        le=95,
        description="Balancing fills no disk beyond this percentage. At 5 points more it moves replicas off the disk, "
        "and automatic splits wait.",
    )
    shard_bytes: SizeBytes = Field(
        default=2 << 30,
        description="A table with the option `grow` splits when the keys and values of a shard exceed this "
        "size. At twice this size, `flotta status` recommends the option for other tables.",
    )
    grow_busy_percent: int = Field(
        default=70,
        ge=1,
        le=100,
        description="Such a table also splits when a shard causes half the requests of a node whose event "
        "loop is this busy, while the table has fewer shards than the cluster has nodes.",
    )
    grow_after_ms: DurationMs = Field(
        default=300_000, description="How long a shard must be too large or too busy, in ms, before a split."
    )
    shards_max: int = Field(
        default=64, ge=1, le=SHARDS_MAX, description="A table without tags grows to at most this many shards."
    )
    shards_max_tags: int = Field(
        default=1_024, ge=1, le=SHARDS_MAX, description="A table with tags grows to at most this many shards."
    )
    check_every: CheckPeriod = Field(
        default=CHECK_EVERY_DEFAULT,
        description="Each shard's replicas and indexes are compared in the background this often. At least "
        "1s; 0: never.",
    )

    suspect_after_ms: TimerMs = 3_000  # without a heartbeat, after which a storage node is SUSPECT
    dead_after_ms: TimerMs = 10_000  # the same for DEAD
    liveness_check_ms: TimerMs = 500  # between two checks for missed heartbeats
    watch_heartbeat_ms: TimerMs = 30_000  # between two empty deltas on an idle WatchShardMap stream
    commit_timeout_ms: TimerMs = 10_000  # for a quorum, after which the outcome of a change is unknown
    raft_heartbeat_ms: TimerMs = 200  # between two heartbeats of the coordinators' leader
    plan_every_ms: TimerMs = 1_000  # between two runs of the planner; longer while nothing changes
    flap_window_ms: TimerMs = 3_600_000  # in which a storage node's returns count as flapping
    move_stall_ms: TimerMs = 120_000  # without progress, after which a move or transfer is abandoned
    move_avoid_ms: TimerMs = 600_000  # for which the shard then avoids that node
    move_hold_ms: TimerMs = 600_000  # for which a shard is left alone after its move was cancelled

    @model_validator(mode="before")
    @classmethod
    def _listen_on_own_port(cls, values: Any) -> Any:
        """By default, bind all interfaces with the port that `peers` has for this coordinator."""
        if not isinstance(values, dict) or "listen" in values:
            return values
        own = values.get("node_id", "coordinator-1")
        addresses = [address for name, address in _pairs(values.get("peers", _ALONE)) if name == own]
        port = addresses[0].rpartition(":")[2] if addresses else ""
        # The validation of `peers` reports invalid addresses.
        usable = port.isdecimal() and int(port) <= 65_535
        return {**values, "listen": all_interfaces(addresses[0] if usable else ":0")}

    @model_validator(mode="after")
    def _fits_together(self) -> Self:
        names = [name for name, _ in self.peers]
        if len(names) not in MEMBER_COUNTS:
            raise ValueError(f"peers names {len(names)} coordinators; there must be 1, 3 or 5")
        if self.node_id not in names:
            raise ValueError(f"node_id {self.node_id} is not among the peers ({', '.join(names)})")
        if (self.auto_grow or self.join) and len(names) > 1:
            raise ValueError(f"with auto_grow or join, peers must name only this coordinator, not {len(names)}")
        validate_check_period(self.check_every)
        self.check_tls_both_ways()
        if self.raft_heartbeat_ms * 3 > self.election_timeout_ms:
            raise ValueError(
                f"election_timeout_ms {self.election_timeout_ms} must be at least {self.raft_heartbeat_ms * 3}, the "
                "time of three heartbeats"
            )
        return self

    def uniform_values(self) -> dict[str, object]:
        return {name: getattr(self, name) for name in _LEADER_SETTINGS}

    def risks(self) -> list[str]:
        risks = []
        if self.moves_max == 0:
            risks.append("`moves_max` is 0, so lost replicas are not replaced, and nodes are not drained or balanced")
        if self.hand_overs_max == 0:
            risks.append("`hand_overs_max` is 0, so leaders are not balanced")
        if self.check_every == 0:
            risks.append("`check_every` is 0, so replicas and indexes are never compared")
        if (wait_ms := self.dead_after_ms + self.replace_after_ms) > _REPLACEMENT_LATE_MS:
            wait = duration(wait_ms)
            risks.append(f"`replace_after_ms` delays the replacement of lost replicas by {wait}")
        return risks

    def process_identity(self) -> ProcessIdentity | None:
        if "peers" not in self.model_fields_set:
            return None
        addresses = dict(self.peers)
        return ProcessIdentity(
            "coordinator", addresses[self.node_id], self.listen, self.join or tuple(addresses.values())
        )

    def coordinators(self) -> Coordinators:
        return Coordinators(self.peers, self.node_id)

    def policy(self) -> Policy:
        """How patient and how fast the planner is."""
        return Policy(
            replace_after_ms=self.replace_after_ms,
            settle_ms=self.settle_ms,
            flap_window_ms=self.flap_window_ms,
            moves_max=self.moves_max,
            moves_per_node_max=self.moves_per_node_max,
            hand_overs_max=self.hand_overs_max,
            stall_ms=self.move_stall_ms,
            avoid_ms=self.move_avoid_ms,
            hold_ms=self.move_hold_ms,
            disk_percent_max=self.disk_percent_max,
            shard_bytes=self.shard_bytes,
            grow_busy_percent=self.grow_busy_percent,
            grow_after_ms=self.grow_after_ms,
            shards_max=self.shards_max,
            shards_max_tags=self.shards_max_tags,
        )

    def timeouts(self) -> Timeouts:
        """Half of the first timeout without a check means that this process itself was paused. A check that is only a
        little late must not count as a pause, or no node would ever be found silent."""
        pause_ms = max(self.suspect_after_ms // 2 + 1, self.liveness_check_ms * 3 // 2)
        return Timeouts(self.suspect_after_ms, self.dead_after_ms, pause_ms)


def _pairs(peers: Any) -> list[tuple[str, str]]:
    """Names and addresses before validation. What cannot be read is left to the validation."""
    if isinstance(peers, str):
        parts = [part.partition("=") for part in peers.split(",")]
        return [(name.strip(), address.strip()) for name, _, address in parts]
    items = peers.items() if isinstance(peers, Mapping) else peers
    if not isinstance(items, str) and all(isinstance(item, tuple | list) and len(item) == 2 for item in items):
        return [(str(name), str(address)) for name, address in items]
    return []
