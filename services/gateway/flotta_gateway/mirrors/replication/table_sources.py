"""What mirrors need of the cluster that they follow, whether it runs Flotta or Armada."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple, Protocol

from flotta_cluster.health.kinds import MIRROR_TOKEN_REJECTED
from flotta_proto.flotta.mirror_pb2 import DescribeResponse
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_proto.flotta.tables_pb2 import SetTableOptionsResponse
from flotta_proto.kvdb.coordinator_pb2 import MirrorOf
from flotta_runtime.logging import get_logger
from flotta_runtime.rejection_notices import rejection_notices
from flotta_runtime.threads import to_thread

from flotta_gateway.core.scans import Residue
from flotta_gateway.mirrors.replication.source_shard import FollowedShard
from flotta_gateway.settings import GatewaySettings

ARMADA_CLUSTER_ID: Final = "armada"
LOOK_S: Final = 1.0


class SourceId(NamedTuple):
    """A table of another cluster. Two clusters may have the same `table_id`, and so may two tables after a rollback."""

    cluster_id: str
    table_id: str
    uid: int = 0  # random; 0: unknown

    @classmethod
    def of(cls, mirror: MirrorOf) -> SourceId:
        return cls(mirror.cluster_id, mirror.table_id, mirror.source_uid)


class SourceToken:
    """The token that this gateway presents to the source of mirrors.

    Call it for the source's token. `follow` reads a replaced file; an unusable one changes nothing.
    """

    def __init__(self, settings: GatewaySettings) -> None:
        self._settings = settings
        self._token = settings.source_token()
        self._trouble = ""

    def __call__(self) -> str:
        return self._token

    async def follow(self) -> None:
        """Runs until cancelled, if the token may come from a file."""
        while self._settings.mirror_token_file is not None:
            await asyncio.sleep(LOOK_S)
            await self.reload()

    async def reload(self) -> None:
        """A thread reads the file, because its disk may hang."""
        try:
            self._token = await to_thread(self._settings.source_token)
            self._trouble = ""
        except ValueError as error:
            if str(error) != self._trouble:
                log = get_logger("gateway.mirrors")
                log.error("the replaced token cannot be used; the old one stays in force", reason=str(error))
            self._trouble = str(error)

    def notices(self) -> dict[str, str]:
        """By kind of notice."""
        return rejection_notices(MIRROR_TOKEN_REJECTED, "mirror token", self._trouble)


class TableSource(Protocol):
    """The cluster that mirrors follow. `SourceClient` describes the methods."""

    @property
    def unfit(self) -> Mapping[str, str]:
        """Tables that cannot be mirrored → why."""
        ...

    async def describe(
        self, sources: Iterable[SourceId], deadline_ms: float, known: bytes = b"", own_id: str = ""
    ) -> DescribeResponse: ...

    async def ask(self, source: SourceId, shard_index: int, request: Operation, deadline_ms: float) -> Reply: ...

    def shard(self, source: SourceId, name: str, residue: Residue) -> FollowedShard: ...

    async def file_bytes(self, cluster_id: str, table_id: str) -> int: ...

    async def forbid_writes(
        self, cluster_id: str, table: str, moved_to: str, deadline_ms: float
    ) -> SetTableOptionsResponse: ...

    async def close(self) -> None: ...
