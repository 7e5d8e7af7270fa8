"""A gateway of the simulated cluster: the switchboard of a real one, with simulated links."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import grpc
from flotta_cluster.features import FLOOR_RELEASE
from flotta_cluster.health.health_call import CHECK, CUT_OFF, RELEASE, SERVING
from flotta_gateway.dispatch.link_pool import LinkPool
from flotta_gateway.gateway_core import GatewayCore
from flotta_gateway.mirrors.mirrors import Mirrors
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta.gateways_pb2 import Gateway
from flotta_runtime.rpc.map_watch import MapWatch
from flotta_runtime.rpc.server import Dial
from flotta_runtime.security.credentials import Credentials
from flotta_runtime.security.method_access import OpenService
from flotta_sim.checkers import SafetyViolation
from flotta_sim.cluster_node import ClusterNode, supervised
from flotta_sim.loop import SimLoop
from flotta_sim.node import SimNode
from flotta_sim.wires import End

from tests.simulation.worlds.cluster.links import SimLinks
from tests.simulation.worlds.cluster.plain import PlainWay

if TYPE_CHECKING:
    from tests.simulation.worlds.cluster.world import ClusterWorld


class _Uncounted:
    """The simulator keeps no metrics."""

    def turn(self, size: int, table: str) -> None:
        """Requests taken."""

    def answered(self, kind: int, code: int, count: int) -> None:
        """Requests answered."""

    def call_failed(self, failure: object, table: str, credential: str) -> None:
        """A call has failed."""

    def request_failed(self, error: object, peer: str, credential: str, table: str) -> None:
        """A request was refused."""

    def resent(self, code: int) -> None:
        """A further attempt."""


class GatewayProcess(ClusterNode):
    def __init__(self, cluster: ClusterWorld, number: int, name: str, settings: GatewaySettings) -> None:
        super().__init__(cluster, number, name, cluster.observer)
        self.settings = settings
        self.maps: MapWatch | None = None
        self.node_links: LinkPool | None = None
        self.credentials: Credentials | None = None
        self.mirrors: Mirrors | None = None

    def replica_of(self, group: int) -> int:
        raise SafetyViolation(f"{self.name} has no replica of group {group}")

    def peer(self, node_num: int) -> SimNode | None:
        return None

    def dropped(self) -> None:
        super().dropped()
        self.maps = self.mirrors = self.node_links = None

    def accept(self, end: End, greeting: Any) -> None:
        if self.maps is None:  # a real gateway listens only once it has all its services
            end.abandoned(silently=False)
        else:
            super().accept(end, greeting)

    def dial_source(self) -> Dial:
        """Makes connections to the cluster that this one mirrors."""
        return self.dial(None)

    async def _serve_health(self, core: GatewayCore) -> None:
        trailers = {RELEASE: "simulated"}

        async def check(request: bytes, context: Any) -> bytes:
            self.world.transcript.count("cut_off_reports", bool(trailers.get(CUT_OFF)))
            context.set_trailing_metadata(trailers.items())
            return SERVING

        _, service, method = CHECK.split("/")
        self.server.allow({service: OpenService()})
        handler = grpc.unary_unary_rpc_method_handler(check, bytes, bytes)
        self.server.add_registered_method_handlers(service, {method: handler})
        await core.detect_partitions(trailers.__setitem__)

    async def main(self, loop: SimLoop) -> None:
        supervisor = await supervised("gateway", self)
        links = SimLinks(self.cluster.wires, self)
        way = PlainWay(self.settings, links, self.clock, self.world.transcript.count)
        core = GatewayCore(
            self.settings,
            supervisor,
            self.dial(),
            way,
            lambda _: b"",
            self.clock,
            self.rng.random,
            _Uncounted(),
            router=way.router,
            dial_source=self.dial_source(),
        )
        for face in core.faces:
            self.server.allow(face.rules, core.credentials)
            for add, servicer, _ in face.services:
                add(servicer, self.server)
        core.fast_path.now_us = way.now_us
        turn_services = [turns for face in core.faces for turns in face.native_handlers]
        way.serve(self.server, turn_services, {name: one for face in core.faces for _, one, name in face.services})
        self.maps = core.maps
        self.node_links = core.links
        self.faces = core.faces
        self.credentials = core.credentials
        self.mirrors = core.mirrors
        core.follow_map()
        supervisor.spawn("partitions", self._serve_health(core))
        if core.mirrors is not None:
            own = Gateway(gateway_id=f"{self.name}-{self.incarnation}", address=self.address, release=FLOOR_RELEASE)
            supervisor.spawn("other gateways", core.other_gateways.follow(own, mirrors=core.mirrors), critical=False)
        await supervisor.wait()
        await asyncio.Event().wait()
