"""`flotta.tables.v1.Namespaces`: gateways create the namespaces of Primatomic's clients, and that of `client.lock`."""

from __future__ import annotations

from flotta_cluster.tables.namespaces import LOCK_NAMESPACE, table_of_namespace
from flotta_proto.flotta import tables_pb2 as pb
from flotta_proto.flotta import tables_pb2_grpc

from flotta_coordinator.api.tables_service import (
    is_done,
    wait_for_free_name,
    wait_for_leaders,
)
from flotta_coordinator.core.commands import table_commands
from flotta_coordinator.member import Context, TableCreatingService, at_leader, reply_of


class NamespacesService(TableCreatingService, tables_pb2_grpc.NamespacesServicer):
    """The gRPC service by which gateways create namespaces."""

    @at_leader()
    async def Create(self, request: pb.CreateNamespaceRequest, context: Context) -> pb.CreateTableResponse:
        if request.name == LOCK_NAMESPACE:  # an owner would control everybody's locks
            return await self._create(LOCK_NAMESPACE, "", context, shared=True)
        return await self._create(request.name, request.owner, context, shared=False)

    @at_leader()
    async def CreateForLocks(self, request: pb.CreateForLocksRequest, context: Context) -> pb.CreateTableResponse:
        return await self._create(LOCK_NAMESPACE, "", context, shared=True)

    async def _create(self, namespace: str, owner: str, context: Context, *, shared: bool) -> pb.CreateTableResponse:
        member = self._member
        name = table_of_namespace(namespace)
        await member.ready_session()
        command = table_commands.CreateNamespace(namespace, owner, self._replicas, shared=shared)
        if not is_done(member, command):
            await wait_for_free_name(member, name, context)
        done = reply_of(await member.pipeline.submit(command))
        return await wait_for_leaders(member, member.store.state().table_named(name), name, done.message, context)
