"""A process of an earlier release, as far as the check of the floor sees it, and a data directory that it left."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc.aio
from flotta_cluster.health.health_call import RELEASE
from flotta_proto.flotta import roster_pb2, roster_pb2_grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc


class _Health(health_pb2_grpc.HealthServicer):
    def __init__(self, release: str | None) -> None:
        self._trailers = () if release is None else ((RELEASE, release),)

    async def Check(self, request: Any, context: Any) -> health_pb2.HealthCheckResponse:
        context.set_trailing_metadata(self._trailers)
        return health_pb2.HealthCheckResponse(status=health_pb2.HealthCheckResponse.SERVING)


class _Roster(roster_pb2_grpc.RosterServicer):
    def __init__(self, used_level: int, replica: int) -> None:
        self._used_level = used_level
        self._replica = replica

    async def Survey(self, request: Any, context: Any) -> roster_pb2.RosterSurvey:
        return roster_pb2.RosterSurvey(used_level=self._used_level, replica=self._replica)


@asynccontextmanager
async def earlier_peer(
    address: str,
    release: str | None,
    used_level: int | None = None,
    tls: grpc.ServerCredentials | None = None,
    replica: int = 1,
) -> AsyncIterator[int]:
    """Yields its port. With a `used_level` it is a coordinator, which has no cluster yet if `replica` is 0."""
    server = grpc.aio.server()
    health_pb2_grpc.add_HealthServicer_to_server(_Health(release), server)
    if used_level is not None:
        roster = _Roster(used_level, replica)  # type: ignore[abstract]
        roster_pb2_grpc.add_RosterServicer_to_server(roster, server)
    port = server.add_insecure_port(address) if tls is None else server.add_secure_port(address, tls)
    await server.start()
    try:
        yield port
    finally:
        await server.stop(None)


def forget_level(data_dir: Path, *, held_level: int = 0) -> None:
    """Rewrite the identity file as a release below the floor has it, or a held upgrade to the floor."""
    path = data_dir / "identity.json"
    row = json.loads(path.read_text()) | {"format": 1, "held_level": held_level}
    row.pop("used_level", None)
    path.write_text(json.dumps(row))


def contents(folder: Path) -> dict[Path, bytes]:
    """All files but the locks, which name the last process."""
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file() and path.name != "lock"}
