"""The storage node's settings."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any, ClassVar, Self

from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_replica.engine.rocks_options import MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MIN
from flotta_runtime.config.addresses import all_interfaces, join_address, split_address
from flotta_runtime.config.setting_types import Address, AddressList, DurationMs, ListenAddress, NodeId, SizeBytes, env
from flotta_runtime.config.settings import COORDINATORS, TracedSettings
from flotta_runtime.config.sizes import size_text
from flotta_runtime.process.memory import available_bytes
from pydantic import AfterValidator, Field, model_validator

from flotta_storage.watches.history import HISTORY_BYTES

_PORT = 8001
_WILDCARDS = ("0.0.0.0", "::", "")


def _check_memory(size_bytes: int) -> int:
    most_bytes = available_bytes()
    if not MEMORY_BYTES_MIN <= size_bytes <= most_bytes:
        limits = f"{size_text(MEMORY_BYTES_MIN)} to {most_bytes >> 20}MiB, the memory of this machine"
        raise ValueError(f"{size_text(size_bytes)} is out of range; it must be {limits}")
    return size_bytes


MemoryBytes = Annotated[SizeBytes, AfterValidator(_check_memory)]


class StorageSettings(TracedSettings):
    """Settings of a storage node. Everything it keeps lies under `data_dir`."""

    service: ClassVar[str] = "storage"

    node_id: NodeId = Field(
        default="node-1",
        description="Name of this node in the cluster.",
        json_schema_extra=env("STORAGE_NODE_ID"),
    )
    listen: ListenAddress = Field(default=f"0.0.0.0:{_PORT}", description="host:port of the node's gRPC services.")
    advertise: Address | None = Field(
        default=None,
        description="host:port under which others reach this node. Without it they use `listen`, with localhost for a "
        "wildcard.",
    )
    coordinators: AddressList = COORDINATORS
    data_dir: Path = Field(
        default=Path("data/node-1"), description="Directory of this node only, for its identity, Raft log and rows."
    )
    memory_bytes: MemoryBytes = Field(
        default=MEMORY_BYTES_DEFAULT,
        description="Memory for RocksDB: its cache, and rows that are not on disk yet. The process takes 100 to 300MiB "
        "more, and what `operation_bytes_max` allows. On a server of its own give it half of the memory: the operating "
        "system caches files in the rest. With less than 512KiB for each replica of the node writes become slower.",
    )
    disk_reserve_bytes: SizeBytes = Field(
        default=512 << 20,
        description="Free space on the disk of `data_dir` that is kept for deletes and compactions. With less, the "
        "node refuses puts. At most half of the disk.",
    )
    zone: str = Field(
        default="local",
        max_length=128,
        description="Rack or data centre of this node. Replicas of a shard are spread over zones.",
    )
    value_bytes_max: SizeBytes = Field(
        default=VALUE_BYTES_MAX,
        le=VALUE_BYTES_MAX,
        description="Longest value a write may carry; the same on all nodes of a cluster.",
    )
    operations_max: int = Field(
        default=20_000,
        ge=1,
        description="Most requests in work at once, without those that wait for changes. The node refuses others with "
        "RATE_LIMITED.",
    )
    operation_bytes_max: SizeBytes = Field(
        default=256 << 20,
        description="Most bytes of requests in work and of unsent replies. Above that, the node refuses requests with "
        "RATE_LIMITED.",
    )
    operation_timeout_ms: DurationMs = Field(
        default=5_000, description="Time a request may take when its sender sets no deadline."
    )
    operation_timeout_max_ms: DurationMs = Field(
        default=60_000, description="Longest time a request may take, whatever deadline its sender sets."
    )
    history_bytes: SizeBytes = Field(
        default=HISTORY_BYTES,
        description="Memory for the last changes of all shards, from which clients that watch tables go on after an "
        "interruption. With more, they may be away for longer before they have to read all rows anew.",
    )
    functions: str = Field(
        default="",
        max_length=256,
        description="Python module, found on the PYTHONPATH, whose `registry` has functions that clients may call; "
        "the same on all nodes.",
    )
    function_ms: DurationMs = Field(default=1_000, description="Longest time that a call of such a function may take.")
    heartbeat_ms: DurationMs = Field(
        default=500, description="This node sends a heartbeat to the coordinators at least this often."
    )
    report_ms: DurationMs = Field(
        default=5_000,
        description="How often unchanged shards are reported to the coordinators again; changes go with the next "
        "heartbeat.",
    )
    map_poll_ms: DurationMs = Field(
        default=1_000, description="How often the shard map is fetched while no watch is open."
    )
    map_idle_ms: DurationMs = Field(
        default=45_000,
        description="If the coordinator has sent no change of the shard map for this long, another one is asked.",
    )
    duties_ms: DurationMs = Field(
        default=200,
        description="How often a shard's leader continues moves, and looks if expired rows are due to be removed.",
    )
    catch_up_entries: int = Field(
        default=256,
        ge=1,
        description="A new replica becomes a voter only once it lacks at most this many entries of the leader's log, "
        "not counting those of the last `duties_ms`.",
    )
    regatta_metrics: bool = Field(
        default=False,
        description="Also show metrics under the names of Armada and Regatta, which begin with `regatta_` and "
        "`raftnode_`.",
    )
    clock_skew_max_ms: DurationMs = Field(
        default=500,
        description="`flotta status` names a node whose clock is further than this from most others.",
    )
    tick_ms: DurationMs = Field(default=50, description="Length of a Raft tick; a heartbeat is two ticks.")
    election_ticks: int = Field(
        default=10,
        ge=5,
        le=1_000,
        description="Ticks without a leader after which a replica stands for election; at random up to twice as many.",
    )
    apply_delay_ms: int = Field(
        default=20,
        ge=0,
        le=1_000,
        description="Longest time a follower may wait before it learns of a commit, and again before it applies it, so "
        "that it can apply more entries at once. A leader may wait as long before it applies puts that are answered "
        "already. EVENTUAL reads can be up to twice this much older. Writes and STRONG reads are not delayed.",
    )

    @model_validator(mode="before")
    @classmethod
    def _listen_as_reached(cls, values: Any) -> Any:
        """Listen on IPv6 by default if others reach this node over IPv6."""
        if not isinstance(values, dict) or "listen" in values or not str(values.get("advertise", "")).startswith("["):
            return values
        return {**values, "listen": all_interfaces(f"[::]:{_PORT}")}

    @model_validator(mode="after")
    def _tls_fits(self) -> Self:
        self.check_tls_both_ways()
        return self

    def advertised(self, port: int) -> str:
        """host:port under which others reach this node. `port`: the one that its server got."""
        if self.advertise is not None:
            return self.advertise
        host, _ = split_address(self.listen)
        return join_address("localhost" if host in _WILDCARDS else host, port)
