"""What mirrors need of the cluster that they follow, and the choice between the kinds of such clusters."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Protocol

from flotta_proto.flotta.mirror_pb2 import DescribeResponse
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_runtime.clock import Clock
from flotta_runtime.rpc.server import Dial

from flotta_gateway.core.scans import Residue
from flotta_gateway.mirrors.armada.client import ArmadaClient
from flotta_gateway.mirrors.armada.log import Spool
from flotta_gateway.mirrors.armada.source import ArmadaSource
from flotta_gateway.mirrors.mirror_settings import ARMADA, MirrorSettings
from flotta_gateway.mirrors.replication.source_client import SourceClient
from flotta_gateway.mirrors.replication.source_shard import FollowedShard
from flotta_gateway.mirrors.replication.source_token import SourceToken


class TableSource(Protocol):
    """`SourceClient` describes the methods."""

    @property
    def unfit(self) -> Mapping[str, str]:
        """Tables that cannot be mirrored → why."""
        ...

    async def describe(
        self, table_ids: Iterable[str], deadline_ms: float, known: bytes = b"", own_id: str = ""
    ) -> DescribeResponse: ...

    async def ask(
        self, cluster_id: str, table_id: str, shard_index: int, request: Operation, deadline_ms: float
    ) -> Reply: ...

    def shard(self, cluster_id: str, table_id: str, name: str, residue: Residue) -> FollowedShard: ...

    async def forbid_writes(self, cluster_id: str, table: str, moved_to: str, deadline_ms: float) -> int: ...

    async def close(self) -> None: ...


def open_source(settings: MirrorSettings, dial: Dial, clock: Clock) -> TableSource:
    """`dial` makes a connection without the internal token."""
    if settings.mirror_source_kind == ARMADA:
        return ArmadaSource(ArmadaClient(settings.mirror_source, dial), clock, Spool(settings.mirror_spool_bytes_max))
    return SourceClient(settings.mirror_source, dial, SourceToken(settings, clock), clock)
