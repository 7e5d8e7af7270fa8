"""The commits of a `FakeGateway`: compares of versions, and puts."""

from __future__ import annotations

from typing import Any

import grpc
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.flotta.txn_pb2_grpc import TransactionsServicer
from flotta_proto.kvdb import gateway_pb2 as gw


class FakeCommits(TransactionsServicer):
    """Each put goes through the gateway's `_put`, so it takes a version of its own.

    `script` is consumed one entry per commit that writes. With a code, it is applied but its reply is lost.
    """

    def __init__(self, gateway: Any) -> None:
        self._gateway = gateway
        self._outcomes: dict[str, pb.CommitResponse] = {}
        self._forgotten: set[str] = set()
        self.knows_times = True
        self.script: list[gw.Status | grpc.StatusCode | None] = []
        self.sizes: list[int] = []  # the rows of each commit
        self.puts: list[pb.PutStep | pb.PutUntilStep] = []  # that were applied

    def forget_ids(self) -> None:
        """Ten minutes pass, so the ids that were seen are refused for their time."""
        self._forgotten |= {request_id.rpartition(":")[0] for request_id in self._outcomes}
        self._outcomes.clear()

    async def Commit(self, request: pb.CommitRequest, context: Any) -> pb.CommitResponse:
        table = self._gateway if request.table in ("", "default") else self._gateway.tables.rows[request.table]
        steps = request.txn.success
        if request.txn.failure and not self.knows_times:
            return _refusal("txn.failure[0]: unknown step")
        if not steps or steps[0].HasField("get"):
            return pb.CommitResponse(status=gw.Status(code=gw.Status.OK, shard_id=table.shard_id), shard_count=1)
        self.sizes.append(len(steps))
        scripted = self.script.pop(0) if self.script else None
        if isinstance(scripted, gw.Status):
            return pb.CommitResponse(status=scripted)
        request_id = request.ctx.request_id
        if request_id.rpartition(":")[0] in self._forgotten:
            return _refusal("first tried too long ago", untimely=True)
        if request_id not in self._outcomes:
            self._outcomes[request_id] = self._apply(table, request.txn)
        if scripted is not None:
            await context.abort(scripted, "as the test wants it")
        return self._outcomes[request_id]

    def _apply(self, table: Any, txn: pb.Txn) -> pb.CommitResponse:
        response = pb.CommitResponse(status=gw.Status(code=gw.Status.OK, shard_id=table.shard_id), shard_count=1)
        if any(table.rows.get(compare.key, gw.KeyValue()).version != compare.version for compare in txn.compares):
            return response
        rows = dict(table.rows)
        version = table.version
        puts = [step.put_until if step.HasField("put_until") else step.put for step in txn.success]
        for put in puts:
            status = table._put(gw.PutRequest(key=put.key, value=put.value)).status
            if status.code != gw.Status.OK:
                table.rows = rows
                table.version = version
                return pb.CommitResponse(status=status)
        self.puts += puts
        response.succeeded = True
        return response


def _refusal(message: str, *, untimely: bool = False) -> pb.CommitResponse:
    return pb.CommitResponse(status=gw.Status(code=gw.Status.INVALID_ARGUMENT, message=message), untimely=untimely)
