"""The supervisor's requests to the coordinators. All can be repeated, and raise a ServiceError if they fail."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, TypeVar

import grpc.aio
from flotta_cluster.errors import Timeout, Unavailable
from flotta_cluster.permissions import ANONYMOUS
from flotta_cluster.server_names import OPERATOR
from flotta_proto.flotta import access_pb2, gateways_pb2, machines_pb2
from flotta_proto.flotta.access_pb2_grpc import AccessStub
from flotta_proto.flotta.gateways_pb2_grpc import GatewaysStub
from flotta_proto.flotta.machines_pb2_grpc import MachinesStub
from flotta_runtime.config.addresses import LOOKUP_S
from flotta_runtime.logging import get_logger
from flotta_runtime.network.dialing import SILENT_NAME_SERVERS, wait_for_lookups
from flotta_runtime.own_cluster import OwnCluster
from flotta_runtime.rpc.coordinator_link import CoordinatorLink, NotServed
from flotta_runtime.rpc.server import Channel, dialer
from flotta_runtime.security.credentials import digest_of
from flotta_runtime.tls.process_tls import Tls
from flotta_runtime.tls.tls_files import TlsFiles

AUTHOR: Final = "flotta server"
ATTEMPT_S: Final = 4.0
REQUEST_S: Final = 8.0  # outlasts an election
HEDGE_MS: Final = 500

T = TypeVar("T")


class ClusterClient:
    """A connection to the coordinators, which follows changes to their list. Use it with `contextlib.aclosing`."""

    def __init__(self, coordinators: Sequence[str], cluster_id: str | None, token: str, tls: TlsFiles) -> None:
        self._coordinators = coordinators
        self._tls = Tls(TlsFiles(ca_file=tls.ca_file))
        own = OwnCluster(cluster_id) if cluster_id else None
        self.link = CoordinatorLink(coordinators, dialer(token, self._tls, own))

    async def aclose(self) -> None:
        await self.link.close()

    async def machines(self) -> machines_pb2.MachineList:
        return await self._call(lambda channel: MachinesStub(channel).List, machines_pb2.ListMachinesRequest())

    async def gateways(self) -> gateways_pb2.GatewayList:
        return await self._call(lambda channel: GatewaysStub(channel).List, gateways_pb2.ListGatewaysRequest())

    async def probe(self, address: str) -> str:
        """Why a coordinator cannot connect to the address; empty if it can."""
        request = machines_pb2.ProbeAddressRequest(address=address)
        response = await self._call(lambda channel: MachinesStub(channel).Probe, request, extra_s=LOOKUP_S)
        return response.error

    async def report(self, report: gateways_pb2.ProcessReport) -> None:
        """Sends the report once to every coordinator, since any may lead next. It raises nothing."""

        async def send(channel: Channel) -> None:
            try:
                await GatewaysStub(channel.grpc).ReportProcess(report, timeout=ATTEMPT_S, metadata=channel.metadata)
            except grpc.aio.AioRpcError as error:
                get_logger("server").debug("a coordinator did not take a report", reason=error.details())

        self._tls.refresh()
        await asyncio.gather(*(send(self.link.channels[address]) for address in self._coordinators))

    async def credentials(self) -> access_pb2.AccessNews:
        """The credentials, with the time on a coordinator's clock."""

        async def first_message(channel: Channel, timeout_s: float) -> access_pb2.AccessNews:
            request = access_pb2.WatchRequest(dated=True)
            stream = AccessStub(channel.grpc).Watch(request, timeout=timeout_s, metadata=channel.metadata)
            try:
                message = await stream.read()
            finally:
                stream.cancel()
            if not isinstance(message, access_pb2.AccessNews):
                raise Timeout(f"{channel.address} closed the stream")
            return message

        return await self._retry(first_message)

    async def operator_digests(self) -> set[str]:
        state = (await self.credentials()).state
        operators = (credential for credential in state.credentials if credential.name == OPERATOR)
        return {token.digest for credential in operators for token in credential.tokens}

    async def set_operator_token(self, token: str) -> None:
        """Sets the operator's token, which revokes the earlier one."""
        if await self.operator_digests():
            rotate = access_pb2.RotateRequest(name=OPERATOR, digest=digest_of(token), by=AUTHOR)
            await self._call(lambda channel: AccessStub(channel).Rotate, rotate)
        else:
            create = access_pb2.CreateRequest(name=OPERATOR, digest=digest_of(token), by=AUTHOR)
            await self._call(lambda channel: AccessStub(channel).Create, create)
        await self._grant_everywhere(OPERATOR, access_pb2.ADMIN)

    async def bind_certificate(self, name: str, identity: str) -> None:
        request = access_pb2.BindRequest(name=name, identity=identity, by=AUTHOR)
        await self._call(lambda channel: AccessStub(channel).Bind, request)

    async def revoke_anonymous(self) -> None:
        await self._grant_everywhere(ANONYMOUS, access_pb2.NONE)

    async def _grant_everywhere(self, name: str, permission: access_pb2.Right.ValueType) -> None:
        for scope in (access_pb2.ALL_TABLES, access_pb2.CLUSTER):
            grant = access_pb2.Grant(scope=scope, right=permission)
            request = access_pb2.GrantRequest(name=name, grant=grant, by=AUTHOR)
            await self._call(lambda channel: AccessStub(channel).Grant, request)

    async def _call(
        self, method: Callable[[grpc.aio.Channel], Callable[..., Awaitable[T]]], request: Any, extra_s: float = 0.0
    ) -> T:
        return await self._retry(
            lambda channel, timeout_s: method(channel.grpc)(request, timeout=timeout_s, metadata=channel.metadata),
            extra_s,
        )

    async def _retry(self, call: Callable[[Channel, float], Awaitable[T]], extra_s: float = 0.0) -> T:
        """Calls the coordinators until one answers. The leader may take `extra_s` longer than usual."""
        self._tls.refresh()
        if not await wait_for_lookups([self.link.channels[address] for address in self.link.in_order()]):
            raise Unavailable(f"no coordinator can be reached: {SILENT_NAME_SERVERS}")
        now_s = asyncio.get_running_loop().time
        deadline_s = now_s() + REQUEST_S + extra_s
        try:
            return await self.link.call_until(
                call,
                lambda: deadline_s - now_s(),
                retry_unknown=(Timeout,),
                attempt_s=ATTEMPT_S + extra_s,
                hedge_ms=HEDGE_MS,
            )
        except NotServed as failures:
            raise failures.refused or failures.last from None
