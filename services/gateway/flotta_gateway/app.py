"""Assembles a gateway: `await start(settings)` serves until `stop()`.

A gateway serves before it has a shard map. Requests wait for the first one, within their deadlines.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from typing import Any
from uuid import uuid4

from flotta_cluster.cluster_ids import cluster_metadata
from flotta_cluster.health.health_call import ADDRESS, COORDINATORS, PROBLEM, REMARK
from flotta_cluster.health.kinds import CERTIFICATE_ENDS, MIRROR_OPEN, MIRROR_STOPPED
from flotta_cluster.requests.request_limits import MESSAGE_BYTES_MAX
from flotta_proto.flotta.gateways_pb2 import Gateway as GatewayRecord
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice
from flotta_runtime.beats import next_beat
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.links import hello_of, open_links
from flotta_runtime.logging import get_logger
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.monitoring.tracing import open_tracer
from flotta_runtime.network.connect_failures import ConnectFailures
from flotta_runtime.own_cluster import OwnCluster
from flotta_runtime.process.limit_findings import LimitFinding
from flotta_runtime.process.reporter import finding_sources
from flotta_runtime.process.tasks import Supervisor
from flotta_runtime.readiness import CHECK_MS, follow_readiness
from flotta_runtime.release import release
from flotta_runtime.rpc.call_metrics import CallMetrics
from flotta_runtime.rpc.coordinator_list import CoordinatorList
from flotta_runtime.rpc.server import (
    CALLS_MAX,
    REQUEST_BYTES_MAX,
    GrpcServer,
    GrpcService,
    build_server,
    dialer,
    service_of,
)
from flotta_runtime.rpc.turns import Turns
from flotta_runtime.security import exposure
from flotta_runtime.security.closed_credentials import UNDECIDED, ClosedCredentials
from flotta_runtime.security.credentials import Credentials
from flotta_runtime.security.method_access import CHECKS_CREDENTIALS, Access, token_metadata
from flotta_runtime.security.signed_token_loader import load_signed_tokens
from flotta_runtime.security.token_file_watch import TokenFileWatch
from flotta_runtime.stats.recorder import StatsRecorder
from flotta_runtime.threads import to_thread
from flotta_runtime.tls.certificate_times import CertificateTimes
from flotta_runtime.tls.client_usage import client_usage_problem
from flotta_runtime.tls.native_tls import client_tls
from flotta_runtime.tls.tls_watch import follow_files
from flotta_runtime.web.server import HttpServer, status_server

from flotta_gateway.dispatch.fast_path_requests import open_router
from flotta_gateway.dispatch.tenant_rates import TenantRates
from flotta_gateway.dispatch.tracing import CallTracer
from flotta_gateway.face_context import Face, rules_of
from flotta_gateway.faces.regatta.tokens import holders
from flotta_gateway.gateway_core import GatewayCore
from flotta_gateway.mirrors.mirror_metrics import MirrorMetrics
from flotta_gateway.own_zone import zone_of_host
from flotta_gateway.settings import GatewaySettings
from flotta_gateway.slow_requests import SAMPLE_EVERY_S, SlowRequests
from flotta_gateway.stats import GatewayStats
from flotta_gateway.telemetry import Telemetry

REMARK_S = 1.0
MTU_PROBE = ("x-flotta-padding", "." * 1_500)  # so that no link comes up over a path that drops large packets


class Gateway:
    """A running gateway, with its ports and background tasks."""

    def __init__(self, settings: GatewaySettings) -> None:
        self._settings = settings
        self.metrics = Metrics("gateway")
        self._telemetry = telemetry = Telemetry(self.metrics)
        self._tracer = open_tracer(settings.otlp_endpoint, "gateway", self.metrics)
        self._supervisor = Supervisor("gateway")
        self._tls = settings.tls()
        self._certificate_refusal = ""
        self._token_file = TokenFileWatch(settings)
        self._certificates = CertificateTimes(self._tls, self.metrics)
        kind = Credentials if settings.is_open_by_default else ClosedCredentials
        self._credentials = kind(SYSTEM_CLOCK, own=holders(settings))
        self._signed = load_signed_tokens(settings, self._credentials)
        self._turns = Turns()
        log = get_logger("gateway.links")
        self._native = open_links(
            self._turns,
            # More than may wait for a node, so that the dispatcher refuses requests before the link does. Python and
            # the router share that bound, but both may exceed it in the same moment.
            unsent_bytes_max=2 * settings.node_bytes_max + settings.node_bytes_max // 4 + MESSAGE_BYTES_MAX,
            keepalive_ms=settings.keepalive_ms,
            suspect_ms=settings.node_silence_ms,
            tls=client_tls(self._tls),
            report=lambda text: log.warning("link closed", reason=text),
        )
        greeting = (*token_metadata(settings.token()), CHECKS_CREDENTIALS, MTU_PROBE)
        self.own = OwnCluster()
        dial = dialer(settings.token(), self._tls, self.own)
        self._coordinators = CoordinatorList(self.own, settings.coordinators, dial, store=self._report_coordinators)
        router = open_router(settings)
        self._source_tls = settings.source_tls()
        self._certificates.add(self._source_tls, "mirror_")
        has_rates = settings.tenant_rate_max or settings.principal_rate_max
        tenant_rates = TenantRates(self.metrics, router.admit if has_rates else None)
        self.core = core = GatewayCore(
            settings,
            self._supervisor,
            dial,
            self._native,
            lambda cluster_id: hello_of((*greeting, *cluster_metadata(cluster_id))),
            SYSTEM_CLOCK,
            random.random,
            telemetry,
            tenant_rates,
            CallTracer(self._tracer) if self._tracer is not None else None,
            self.metrics.scraped,
            self._credentials,
            router,
            dialer(None, self._source_tls),  # the internal token is for this cluster alone
            zone_of_host,
            self._coordinators.addresses,
        )
        core.fast_path.router.send_by(self._native.hub)
        self._stats_recorder = StatsRecorder()
        self._server = self._server_of(
            core.faces,
            settings.listen,
            value_bytes_max=settings.value_bytes_max,
            fast_path=core.fast_path.router,
            has_pipeline=True,
            also=[service_of(self._stats_recorder)],
        )
        core.watches.memory.port_bytes = self._server.unread_bytes
        telemetry.watch(core, self._server.calls, tenant_rates)
        if self._server.calls is not None:
            self._stats_recorder.watch(GatewayStats(telemetry, self._server.calls).measure)
            self._server.calls.on_error = core.dispatcher.record_refusal
        self.metrics.registry.register(MirrorMetrics(core.mirrors))
        self._face_servers = [
            self._server_of(
                [face],
                face.listen,
                value_bytes_max=min(face.value_bytes_max, settings.value_bytes_max),
                calls=self._server.calls,
            )
            for face in core.faces
            if face.listen is not None
        ]
        self._http: HttpServer | None = None
        self._stopped = False
        self.port = 0
        self.other_ports: tuple[int, ...] = ()  # second ports of faces
        self.http_port = 0

    def _server_of(
        self, faces: Sequence[Face], listen: str, also: Sequence[GrpcService] = (), **options: Any
    ) -> GrpcServer:
        settings = self._settings
        return build_server(
            [*(service for face in faces for service in face.services), *also],
            listen=listen,
            token=Access(
                *settings.tokens(),
                rules=rules_of(faces),
                credentials=self._credentials,
                belongs=lambda: ("this gateway", self.own.cluster_id),
            ),
            turn_services=[handlers for face in faces for handlers in face.native_handlers],
            # More than the dispatcher takes, because its refusals say RATE_LIMITED.
            calls_max=max(CALLS_MAX, 2 * settings.requests_max),
            request_bytes_max=max(REQUEST_BYTES_MAX, 2 * settings.request_bytes_max),
            metrics=self.metrics,
            tls=self._tls,
            turns=self._turns,
            **options,
        )

    async def start(self) -> None:
        """Bind this gateway's own ports, and begin to follow the shard map. Raises StartupError if a port is in use, or
        if the coordinators that answer belong to two clusters."""
        await self._supervisor.start()
        self._supervisor.spawn("links", self._native.run())
        try:
            await self._coordinators.check()
            self.port = await self._server.start(waiting=self._server.services)
            self.other_ports = tuple([await server.start() for server in self._face_servers])
            http_tls = self._tls if self._settings.http_tls else None
            http_listen = self._settings.http_address(self.port)
            access = self._settings.metrics_access(http_listen)
            http = status_server(self.metrics, self._readiness, http_listen, http_tls, access)
            self.http_port = await http.start()
            self._http = http
            plain_http = "" if self._settings.has_chosen_http_tls else http.listen
            exposure.log_exposure("gateway", self._tls, http=plain_http)
            self._server.report(REMARK, "")
            self._supervisor.spawn("remarks", self._remark())
        except BaseException:
            for server in (self._server, *self._face_servers):
                await server.stop(0)
            if self._http is not None:
                await self._http.stop()
            await self._supervisor.stop()
            await self._coordinators.close()
            self._native.shut_down()
            raise
        if self._tls is not None:
            self._supervisor.spawn("tls files", follow_files(self._tls, coordinators=self._coordinators.addresses))
            self._supervisor.spawn("client usage", self._check_client_usage())
        if self._settings.internal_token_file is not None:
            self._supervisor.spawn("token file", self._token_file.run())
        if self._source_tls is not None:
            self._supervisor.spawn("tls files of the source", follow_files(self._source_tls, prefix="mirror_"))
        if self._signed is not None:
            self._supervisor.spawn("signed tokens", self._signed.run())
        self._supervisor.spawn("health", follow_readiness(self._server, self._server.services, self._readiness))
        self._supervisor.spawn("coordinators", self._coordinators.run())
        self._supervisor.spawn("figures", self._stats_recorder.run(), critical=False)
        if self._server.calls is not None:
            self._supervisor.spawn("findings", self._publish_findings(self._server.calls), critical=False)
        self._supervisor.spawn("partitions", self.core.detect_partitions(self._server.report))
        self._supervisor.spawn("cluster", self._follow())
        if self._settings.shared_port is not None:
            self._supervisor.spawn("shared port", self._share(self._settings.shared_port))
        own_record = GatewayRecord(
            gateway_id=uuid4().hex,
            address=self._settings.advertised(self.port),
            regatta_url=self._settings.regatta_url(*self.other_ports),
            release=release(),
            cross_shard_transactions=self._settings.cross_shard_transactions,
        )
        self._server.report(ADDRESS, own_record.address)
        self._server.report(COORDINATORS, ",".join(self._coordinators.addresses))
        following = self.core.other_gateways.follow(
            own_record,
            self._notices,
            self.core.mirrors,
            self._unreachable,
            ConnectFailures(self._tls).explain,
            self._coordinators.roster_version,
        )
        self._supervisor.spawn("other gateways", following, critical=False)  # no request depends on it

    async def _report_coordinators(self, _: object) -> None:
        """Publish the coordinators' current addresses, so that `flotta status` finds them through a gateway."""
        self._server.report(COORDINATORS, ",".join(self._coordinators.addresses))

    async def _publish_findings(self, calls: CallMetrics) -> None:
        """Let the process's reporter see the errors and the delays that clients get."""
        slow_requests = SlowRequests()

        def findings() -> list[LimitFinding]:
            slow_watches = self.core.watches.slow.findings(SYSTEM_CLOCK.monotonic_ms())
            return [*self._telemetry.client_errors.findings(), *slow_requests.findings(), *slow_watches]

        finding_sources.append(findings)
        try:
            while True:
                now_s = SYSTEM_CLOCK.monotonic_ms() / 1000
                slow_requests.take(self._telemetry.sample_load(calls, self.core.dispatcher, now_s))
                await next_beat(SAMPLE_EVERY_S)
        finally:
            finding_sources.remove(findings)

    def _unreachable(self) -> list[str]:
        return [*self._native.unreachable(), *self._coordinators.unreachable]

    def _notices(self) -> list[NodeNotice]:
        """The problems of this gateway that `flotta status` shows."""
        address = self._settings.advertised(self.port)
        texts = self._certificates.notices() | self._token_file.notices() | exposure.plaintext_notices(self._tls)
        if self._signed is not None:
            texts |= self._signed.notices()
        if self.core.source_token is not None:
            texts |= self.core.source_token.notices()
        notices = [NodeNotice(kind=kind, text=f"gateway {address}: {text}") for kind, text in texts.items()]
        if self.core.mirrors is not None:
            notices += [NodeNotice(kind=MIRROR_STOPPED, text=text) for text in self.core.mirrors.problems()]
            if text := self.core.mirrors.open_problem():
                notices.append(NodeNotice(kind=MIRROR_OPEN, text=text))
        return notices

    def _readiness(self) -> tuple[bool, str]:
        ready, reason = self.core.readiness()
        if ready and self._is_undecided():
            return False, UNDECIDED
        return ready, f"{reason}: {self._certificate_refusal}" if self._certificate_refusal else reason

    def _is_undecided(self) -> bool:
        return isinstance(self._credentials, ClosedCredentials) and self._credentials.is_undecided

    async def _check_client_usage(self) -> None:
        """Until a coordinator answers, find out whether this gateway's certificate is the reason that none does."""
        while not self.core.maps.answered:
            self._certificate_refusal = await to_thread(client_usage_problem, self._tls, self._settings.coordinators)
            await asyncio.sleep(REMARK_S)
        self._certificate_refusal = ""

    async def _follow(self) -> None:
        """Follow the shard map as soon as this gateway knows its cluster."""
        await self.own.decided()
        self.core.maps.belong_to(self.own.cluster_id, self.own.objection)
        self.core.follow_map()

    async def _share(self, port: int) -> None:
        """Join the shared port once this gateway has a shard map. Until then it would only fail the connections that it
        takes from the others, for example while the coordinators are down. Raises StartupError."""
        await self._credentials.known()
        while not self.core.maps.answered or self._is_undecided():  # noqa: ASYNC110 - polled like the readiness
            await asyncio.sleep(CHECK_MS / 1000)
        if not self._stopped:
            await self._server.share(port)
            get_logger("gateway").info("joined the shared port", port=port)

    async def _remark(self) -> None:
        """Keep up to date what health checks say about this gateway. `flotta status` reads them."""
        was_undecided = False
        while True:
            problems = (notice.text for notice in self._notices() if notice.kind == CERTIFICATE_ENDS)
            self._server.report(PROBLEM, "; ".join(problems))
            if self._is_undecided() and not was_undecided:
                get_logger("gateway").warning("not ready", reason=UNDECIDED)
            was_undecided = self._is_undecided()
            await next_beat(REMARK_S)
            self._server.report(REMARK, self._credentials.remark())

    async def wait(self) -> None:
        """Return after a stop. Raises if a part that requests depend on has failed."""
        await self._supervisor.wait()

    async def stop(self) -> None:
        """Accept no new requests, let the open ones be answered for up to `stop_timeout_ms`, then close everything."""
        if self._stopped:
            return
        self._stopped = True
        self.core.watches.stop()
        for face in self.core.faces:
            face.stop()
        async with asyncio.TaskGroup() as stopping:
            for server in (self._server, *self._face_servers):
                stopping.create_task(server.stop(self._settings.stop_timeout_ms))
        self.core.dispatcher.close()
        if self._http is not None:
            await self._http.stop()
        await self._supervisor.stop()
        await self.core.other_gateways.leave()
        await self.core.coordinators.close()
        if self.core.mirrors is not None:
            await self.core.mirrors.close()
        await self._coordinators.close()
        if self._tracer is not None:
            await self._tracer.close()
        self._native.shut_down()


async def start(settings: GatewaySettings) -> Gateway:
    gateway = Gateway(settings)
    await gateway.start()
    return gateway
