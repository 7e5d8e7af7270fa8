"""What the coordinators refuse without asking their leader."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from flotta_cluster.errors import InvalidArgument, NotLeader
from flotta_coordinator.api.operator_service import OperatorService
from flotta_proto.flotta.operator_pb2 import SetTableReplicationFactorRequest


class Leaderless:
    def require_reader(self, _: object) -> None:
        """The cluster is open."""

    async def at_leader(self, *_: object, **__: object) -> Any:
        raise NotLeader(None)


def test_replication_factor_requires_a_table_even_without_a_leader() -> None:
    member: Any = Leaderless()
    service = OperatorService(member, 0, 3)
    with pytest.raises(InvalidArgument, match="table must not be empty"):
        asyncio.run(service.SetTableReplicationFactor(SetTableReplicationFactorRequest(replication_factor=3), None))
