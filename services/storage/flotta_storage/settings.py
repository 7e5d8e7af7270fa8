"""The storage node's settings."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Annotated, Any, ClassVar, Self

from flotta_cluster.machines import MACHINE_CHARS_MAX
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_replica.engine.rocks_options import MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MIN
from flotta_runtime.config.addresses import join_address, split_address
from flotta_runtime.config.setting_types import (
    SIZE,
    Address,
    AddressList,
    DurationMs,
    ListenAddress,
    LongDuration,
    NodeId,
    SizeBytes,
    env,
)
from flotta_runtime.config.settings import COORDINATORS, ProcessIdentity, TracedSettings
from flotta_runtime.config.sizes import size_text
from flotta_runtime.config.timers import TIMER, TimerMs
from flotta_runtime.network.listening import wildcard_for
from flotta_runtime.process.memory import available_bytes
from flotta_runtime.security.loopback import host_of
from pydantic import AfterValidator, Field, model_validator

from flotta_storage.history.memory import HISTORY_BYTES

_PORT = 8001
_HISTORY_DISK_BYTES_MIN = 1 << 20
_MEMORY_SHARE = 8  # four nodes on a machine then take half of its memory
_MEMORY_BYTES_DEFAULT_MAX = 8 << 30
_WILDCARDS = ("0.0.0.0", "::", "")


def _check_memory(size_bytes: int) -> int:
    most_bytes = available_bytes()
    if not MEMORY_BYTES_MIN <= size_bytes <= most_bytes:
        limits = f"{size_text(MEMORY_BYTES_MIN)} to {most_bytes >> 20}MiB, the memory of this machine"
        raise ValueError(f"{size_text(size_bytes)} is out of range; it must be {limits}")
    return size_bytes


def _check_history_disk(size_bytes: int) -> int:
    if 0 < size_bytes < _HISTORY_DISK_BYTES_MIN:
        raise ValueError(
            f"{size_text(size_bytes)} is too small; it must be 0, or at least {size_text(_HISTORY_DISK_BYTES_MIN)}"
        )
    return size_bytes


def _check_printable(text: str) -> str:
    if not text.isprintable():
        raise ValueError(f"must be printable text, not {text!r}")
    return text


MemoryBytes = Annotated[SizeBytes, AfterValidator(_check_memory)]
HistoryDiskBytes = Annotated[int, Field(ge=0), SIZE, AfterValidator(_check_history_disk)]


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
        description="host:port at which other services reach this node. Defaults to `listen`, with localhost for a "
        "wildcard.",
    )
    coordinators: AddressList = COORDINATORS
    data_dir: Path = Field(
        default=Path("data/node-1"),
        description="Directory for this node's identity, Raft log and rows. It must not be shared.",
    )
    hold_upgrade: bool = Field(
        default=False,
        description="At the first start of a new release, keep the cluster able to return to the previous "
        "one until `flotta upgrade finish`. The hold is stored.",
        json_schema_extra=env("FLOTTA_HOLD_UPGRADE"),
    )
    memory_bytes: MemoryBytes = Field(
        default=MEMORY_BYTES_DEFAULT,
        description="Memory for RocksDB: its cache, and rows that are not on disk yet. The process uses 100 to 300MiB "
        "more, plus up to `operation_bytes_max`; with values or jobs of several MiB, allow 1GiB more in all. "
        "On a dedicated server, give its nodes half of the memory in total: "
        "the operating system caches files in the rest. Writes slow down with less than 512KiB per replica on the "
        "node. RocksDB's open files and compaction threads grow with it.",
        json_schema_extra={"chosen": "an eighth of the memory of the machine or cgroup, from `80MiB` to `8GiB`"},
    )
    disk_reserve_bytes: SizeBytes = Field(
        default=512 << 20,
        description="Free space on the disk of `data_dir` reserved for deletes and compactions. Below it, the "
        "node refuses puts. At most half of the disk.",
    )
    zone: str = Field(
        default="local",
        max_length=128,
        description="Rack or data centre of this node. Replicas of a shard are spread over zones.",
    )
    machine: Annotated[str, AfterValidator(_check_printable)] = Field(
        default="",
        max_length=MACHINE_CHARS_MAX,
        description="Name of the machine that runs this node. Within a zone, replicas of a shard are spread "
        "over machines. In a container, set it to the name of the host.",
        json_schema_extra={"chosen": "the `hostname`"},
    )
    value_bytes_max: SizeBytes = Field(
        default=VALUE_BYTES_MAX,
        le=VALUE_BYTES_MAX,
        description="Maximum size of a value. Must be the same on all nodes of a cluster.",
    )
    operations_max: int = Field(
        default=20_000,
        ge=1,
        description="Maximum number of in-flight requests, excluding watches. The node refuses further ones with "
        "RATE_LIMITED.",
    )
    operation_bytes_max: SizeBytes = Field(
        default=256 << 20,
        description="Maximum bytes of in-flight requests and unsent replies. Above that, the node refuses requests "
        "with RATE_LIMITED.",
    )
    history_bytes: SizeBytes = Field(
        default=HISTORY_BYTES,
        description="Memory for the recent changes of all shards, from which watches resume after an "
        "interruption. With more, a client can be disconnected for longer before it must reread all rows.",
    )
    history_disk_bytes: HistoryDiskBytes = Field(
        default=0,
        description="Disk space for history files, from which watches, mirrors and the archive resume after "
        "a restart or a long interruption. They contain deleted and overwritten values. 0 turns them off, and deletes "
        "existing ones.",
    )
    history_age: LongDuration = Field(
        default=86_400_000,
        description="How long history files keep a change, unless `history_disk_bytes` is reached first.",
    )
    functions: str = Field(
        default="",
        max_length=256,
        description="Python module, found on the PYTHONPATH, whose `registry` has functions that clients may call; "
        "the same on all nodes.",
    )
    function_ms: DurationMs = Field(default=1_000, description="Time limit for one call of such a function.")
    heartbeat_ms: DurationMs = Field(
        default=500, description="This node sends a heartbeat to the coordinators at least this often."
    )
    catch_up_entries: int = Field(
        default=256,
        ge=1,
        description="A new replica becomes a voter only once it is at most this many entries behind the leader, "
        "not counting those of the last 200 ms.",
    )
    regatta_metrics: bool = Field(
        default=False,
        description="Also export metrics under the names of Armada and Regatta, which begin with `regatta_` and "
        "`raftnode_`.",
    )
    clock_skew_max_ms: DurationMs = Field(
        default=500,
        description="`flotta status` reports a node whose clock differs from most others by more than this.",
    )
    tick_ms: DurationMs = Field(
        default=50, description="Length of a Raft tick; a heartbeat is two ticks, and the election timeout 10 to 20."
    )
    apply_delay_ms: int = Field(
        default=20,
        ge=0,
        le=1_000,
        description="Maximum time a follower may wait before it learns of a commit, and again before it applies it, so "
        "that it can apply more entries at once. A leader may wait as long before it applies puts that are answered "
        "already. EVENTUAL reads can be up to twice this much older. Writes and STRONG reads are not delayed. "
        "A replica without readers may wait about 16 times as long, and catches up before a read.",
    )

    operation_timeout_ms: TimerMs = 5_000  # for requests that have no deadline
    operation_timeout_max_ms: TimerMs = 60_000  # for any request, regardless of its deadline
    report_ms: TimerMs = 5_000  # between two reports of an unchanged shard, and of sizes and rates
    map_poll_ms: TimerMs = 1_000  # between two fetches of the shard map while no watch is open
    map_idle_ms: TimerMs = 45_000  # without a shard map update, after which another coordinator is asked
    duties_ms: TimerMs = 200  # between two checks of a shard's leader for moves and expired rows
    election_ticks: Annotated[int, Field(ge=5, le=1_000), TIMER] = 10  # without a leader; randomised up to double

    @classmethod
    def host_defaults(cls) -> dict[str, Any]:
        share_bytes = available_bytes(unthrottled=True) // _MEMORY_SHARE >> 20 << 20
        memory_bytes = min(max(share_bytes, MEMORY_BYTES_DEFAULT), _MEMORY_BYTES_DEFAULT_MAX)
        return {"memory_bytes": memory_bytes, "machine": socket.gethostname()}

    @model_validator(mode="before")
    @classmethod
    def _listen_as_reached(cls, values: Any) -> Any:
        """By default, also listen on IPv6 if others may reach this node that way."""
        if not isinstance(values, dict) or "listen" in values or not values.get("advertise"):
            return values
        return {**values, "listen": join_address(wildcard_for(host_of(str(values["advertise"]))), _PORT)}

    @model_validator(mode="after")
    def _tls_fits(self) -> Self:
        self.check_tls_both_ways()
        return self

    def uniform_values(self) -> dict[str, object]:
        return {"value_bytes_max": self.value_bytes_max, "functions": self.functions}

    def process_identity(self) -> ProcessIdentity | None:
        if "coordinators" not in self.model_fields_set:
            return None
        return ProcessIdentity("node", self.node_id, self.listen, self.coordinators)

    def advertised(self, port: int) -> str:
        """host:port under which others reach this node. `port`: the one that its server got."""
        if self.advertise is not None:
            return self.advertise
        host, _ = split_address(self.listen)
        return join_address("localhost" if host in _WILDCARDS else host, port)
