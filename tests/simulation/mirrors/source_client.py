"""Calls `flotta.mirror.v1.Sources` as another cluster's gateway does."""

from __future__ import annotations

from typing import Any

from flotta_proto.flotta import mirror_pb2 as pb
from flotta_proto.flotta.mirror_pb2_grpc import SourcesStub
from flotta_proto.flotta.storage_pb2 import SCAN, Operation, Reply, ScanPart, ScanRange
from flotta_proto.kvdb.gateway_pb2 import STRONG, Status

from tests.simulation.calm_cluster import CalmCluster


class Site:
    """A gateway of another cluster, with a token or without."""

    def __init__(self, cluster: CalmCluster, token: str = "") -> None:
        self.cluster = cluster
        self.metadata: tuple[tuple[str, str], ...] = (("authorization", f"Bearer {token}"),) if token else ()

    def describe(self, *table_ids: str, uids: tuple[int, ...] = ()) -> pb.DescribeResponse:
        request = pb.DescribeRequest(table_ids=table_ids, table_uids=uids)
        return self._call("Describe", request)  # type: ignore[no-any-return]

    def ask(self, table_id: str, request: Operation, index: int = 0) -> Reply:
        answer = self._call("Ask", pb.AskRequest(table_id=table_id, shard_index=index, request=request))
        return answer.reply  # type: ignore[no-any-return]

    def scan(self, table_id: str, index: int = 0, **scan: Any) -> ScanPart:
        wanted = ScanRange(**{"rows_max": 10, "bytes_max": 1_000} | scan)
        reply = self.ask(table_id, Operation(kind=SCAN, consistency=STRONG, scan=wanted), index)
        assert reply.code == Status.OK, reply
        return ScanPart.FromString(reply.value)

    def _call(self, method: str, request: Any) -> Any:
        call = getattr(SourcesStub(self.cluster.channel()), method)
        return self.cluster.run(call(request, timeout=5, metadata=self.metadata))
