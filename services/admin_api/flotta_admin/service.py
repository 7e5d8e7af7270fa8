"""The admin service: `await start(settings)` returns a running instance."""

from __future__ import annotations

from functools import partial
from uuid import uuid4

from flotta_backup.stores.places import in_s3, parse_s3
from flotta_backup.stores.s3 import open_s3
from flotta_backup.stores.store import FolderStore, Store
from flotta_cluster.errors import PreconditionFailed, ServiceError
from flotta_cluster.health.kinds import (
    ARCHIVE_FAILING,
    BACKUP_FAILED,
    BACKUP_INCOMPLETE,
    CLOCK_OUT_OF_BOUNDS,
    CLUSTER_COPIED,
    DATA_ROLLED_BACK,
)
from flotta_runtime.beats import next_beat
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.own_cluster import OwnCluster
from flotta_runtime.process.tasks import Supervisor
from flotta_runtime.rates import RequestRates
from flotta_runtime.rpc.coordinator_list import CoordinatorList
from flotta_runtime.rpc.server import dialer
from flotta_runtime.security import exposure
from flotta_runtime.security.credential_watch import follow_credentials
from flotta_runtime.security.credentials import Credentials
from flotta_runtime.security.signed_token_loader import load_signed_tokens
from flotta_runtime.stats.counter_deltas import Rate
from flotta_runtime.stats.recorder import StatsRecorder
from flotta_runtime.tls.certificate_times import CertificateTimes
from flotta_runtime.tls.tls_watch import follow_files
from flotta_runtime.web.server import HttpServer

from flotta_admin import console_paths
from flotta_admin.api.app import make_app
from flotta_admin.api.guard import Guard
from flotta_admin.backups.archiver.archiver import Archiver
from flotta_admin.backups.archiver.other_copies import Writer
from flotta_admin.backups.archiver.report import rollback_notice
from flotta_admin.backups.copier import Copier
from flotta_admin.backups.inventory.backup_folder import BackupFolder
from flotta_admin.backups.inventory.metrics import BackupTimes
from flotta_admin.callers import Callers
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.cluster.key_client import KeyClient
from flotta_admin.cluster.known_map import MapCache
from flotta_admin.cluster.node_clients import NodeCommands, NodeProbe
from flotta_admin.cluster.presence import AdminPresence
from flotta_admin.cluster.status import StatusReader
from flotta_admin.console.on_demand import ConsoleOnDemand
from flotta_admin.context import Context
from flotta_admin.operations.compactions import Compactions
from flotta_admin.operations.coordinator_recovery import RecoveryCommands
from flotta_admin.operations.key_files import AdminKeys
from flotta_admin.operations.seals import Seals
from flotta_admin.operations.sign_in_codes import SignInCodes
from flotta_admin.root_path import below
from flotta_admin.settings import OWN_MACHINE, AdminSettings, named

PROBE_EVERY_S = 1.0


class AdminService:
    """A running admin service. `port` is its HTTP port, `metrics` its metrics, and `context` what its routes use."""

    def __init__(self, settings: AdminSettings) -> None:
        self.metrics = Metrics("admin")
        self.port = 0
        self._readiness = (False, "no coordinator has been contacted yet")
        self._tls = settings.tls()
        self._certificates = CertificateTimes(self._tls, self.metrics)
        own = OwnCluster()
        dial = dialer(settings.token(), self._tls, own)
        self._advertise = settings.advertise
        self._list = CoordinatorList(own, settings.coordinators, dial, follows=True)
        self._coordinators = CoordinatorClient(
            self._list.addresses,
            dial,
            self._list.admits,
            call_timeout_ms=settings.call_timeout_ms,
            request_timeout_ms=settings.request_timeout_ms,
        )
        self._rolled_back_ms = settings.rolled_back_ms
        self._keep_warning = settings.archive_keep_warning()
        self._admin_id = uuid4().hex
        self._archiver: Archiver | None = None
        if (store := _archive(settings)) is not None:
            self._archiver = Archiver(
                store,
                self._coordinators,
                self._list.addresses,
                dial,
                SYSTEM_CLOCK,
                every_ms=settings.archive_full_every,
                keep_ms=settings.archive_keep_ms(),
                writer=Writer(
                    self._admin_id, named(settings.advertise or settings.listen), settings.machine, settings.moved_ms
                ),
            )
        on_corruption = None if self._archiver is None else self._archiver.note_corruption
        self._copier = Copier(self._coordinators, dial, SYSTEM_CLOCK, settings.backup_dir, settings, on_corruption)
        backups = None if settings.backup_dir is None else BackupFolder(settings.backup_dir, SYSTEM_CLOCK)
        self._backup_times = BackupTimes(backups, self._archiver, SYSTEM_CLOCK, self.metrics)
        dial_without_token = dialer(None, self._tls, own)
        probe = NodeProbe(dial_without_token, settings.ping_timeout_ms)
        orders = NodeCommands(dial, settings.call_timeout_ms, self._tls)
        known_map = MapCache(self._coordinators, own, SYSTEM_CLOCK)
        self.context = context = Context(
            coordinators=self._coordinators,
            probe=probe,
            orders=orders,
            copier=self._copier,
            keys=KeyClient(self._coordinators, dial_without_token),
            compactions=Compactions(self._coordinators, orders),
            recovery_commands=RecoveryCommands(self._list.addresses, dial, orders, self._tls),
            metrics=self.metrics,
            clock=SYSTEM_CLOCK,
            readiness=lambda: self._readiness,
            known_map=known_map,
            status=StatusReader(dial, own, self._tls, self._coordinators, probe, known_map, SYSTEM_CLOCK),
            figures=StatsRecorder(),
            archiver=self._archiver,
            backups=backups,
            metrics_access=settings.metrics_access(settings.listen),
        )
        per_minute = settings.rate_limit_per_minute
        rates = RequestRates(per_minute / 60, per_minute) if settings.rate_limit_enabled else None
        self._credentials = Credentials(SYSTEM_CLOCK)
        self._signed = load_signed_tokens(settings, self._credentials)
        self._follow = partial(follow_credentials, self._credentials, self._list.addresses, dial)
        self._callers = callers = Callers(settings.key(), self._credentials, SYSTEM_CLOCK)
        self._seals = seals = Seals(settings.key(), settings.token(), SYSTEM_CLOCK)
        self._admin_keys = AdminKeys(settings)
        self._use_keys(self._admin_keys.accepted)
        self._codes = SignInCodes(seals, self._coordinators, SYSTEM_CLOCK)
        app = make_app(context, self._codes)
        self._console = ConsoleOnDemand(context, callers, seals, self._codes)
        app.mount(console_paths.PATH, self._console)
        allows_self = OWN_MACHINE in settings.allowed_ips
        guard = Guard(app, callers, settings.networks(), self.metrics, SYSTEM_CLOCK, rates, allows_self=allows_self)
        answered = Rate()
        failed = Rate()
        self.context.figures.watch(
            lambda now_ms: {"answered": answered.at(now_ms, guard.answered), "failed": failed.at(now_ms, guard.failed)}
        )
        self._http = HttpServer(
            below(settings.root_path, guard),
            settings.listen,
            connections_max=settings.connections_max,
            grace_ms=settings.stop_timeout_ms,
            tls=self._tls,
        )
        self._supervisor = Supervisor("admin")
        self._keyring_version = settings.keyring_version or ""
        self._presence: AdminPresence | None = None
        self._log = get_logger("admin", service="admin")

    async def start(self) -> None:
        """Return once the service answers requests. The caller stops it."""
        try:
            await self._list.check()
        except BaseException:
            await self._list.close()
            raise
        self.port = await self._http.start()
        exposure.log_exposure("admin", self._tls)
        await self._supervisor.start()
        if self._tls is not None:
            self._supervisor.spawn("tls files", follow_files(self._tls, coordinators=self._coordinators.addresses))
        if self._signed is not None:
            self._supervisor.spawn("signed tokens", self._signed.run())
        self._supervisor.spawn("admin keys", self._admin_keys.follow(self._use_keys))
        self._supervisor.spawn("coordinators", self._list.run())
        self._supervisor.spawn("credentials", self._follow())
        self._supervisor.spawn("figures", self.context.figures.run(), critical=False)
        self._supervisor.spawn("readiness", self._watch_readiness())
        archive = "" if self._archiver is None else self._archiver.report.place
        address = self._advertise or self._http.listen
        self._presence = AdminPresence(
            self._coordinators, self._admin_id, address, archive, self._notices, self._keyring_version
        )
        self._supervisor.spawn("presence", self._presence.run(self._list.roster_version))
        self._supervisor.spawn("backup times", self._backup_times.run(self.context.known_map), critical=False)
        if self._archiver is not None:
            self._supervisor.spawn("archive", self._archiver.run())
        self._log.info("serving", port=self.port)

    async def wait(self) -> None:
        await self._supervisor.wait()

    def sign_in_path(self) -> str:
        """A one-time console sign-in link, valid for a minute and relative to this service's address."""
        return console_paths.sign_in_path(self._codes.issue_locally())

    async def stop(self) -> None:
        await self._http.stop()
        await self._supervisor.stop()
        if self._presence is not None:
            await self._presence.leave()
        await self._console.close()
        await self._copier.close()
        await self.context.compactions.close()
        await self.context.status.close()
        await self.context.known_map.close()
        await self.context.keys.close()
        await self._coordinators.close()
        await self.context.probe.close()
        await self.context.orders.close()
        await self._list.close()

    def _use_keys(self, api_keys: frozenset[str]) -> None:
        self._callers.use_keys(api_keys)
        self._seals.use_keys(api_keys)

    def _notices(self) -> dict[str, str]:
        notices = self._certificates.notices() | exposure.plaintext_notices(self._tls) | self._admin_keys.notices()
        if self._signed is not None:
            notices |= self._signed.notices()
        archiver = self._archiver
        if archiver is not None and (skew := archiver.clock.skew_notice()):
            notices[CLOCK_OUT_OF_BOUNDS] = skew
        if archiver is not None and (problem := archiver.report.public_problem(archiver.clock.wall_ms())):
            notices[ARCHIVE_FAILING] = problem
        elif self._keep_warning:
            notices[ARCHIVE_FAILING] = self._keep_warning
        if self._archiver is not None and self._archiver.copies.warning:
            notices[CLUSTER_COPIED] = self._archiver.copies.warning
        noticed_ms = 0 if self._archiver is None else self._archiver.report.rolled_back_ms
        if notice := rollback_notice(max(self._rolled_back_ms, noticed_ms), SYSTEM_CLOCK.wall_ms()):
            notices[DATA_ROLLED_BACK] = notice
        if notice := self._backup_times.notice():
            notices[BACKUP_INCOMPLETE] = notice
        if self._copier.refusal:
            notices[BACKUP_FAILED] = self._copier.refusal
        return notices

    async def _watch_readiness(self) -> None:
        while True:
            try:
                await self._coordinators.probe()
                self._readiness = (True, "a coordinator leader is reachable")
            except ServiceError as error:
                self._readiness = (False, f"no coordinator leader is reachable: {error.message}")
            await next_beat(PROBE_EVERY_S)


def _archive(settings: AdminSettings) -> Store | None:
    if settings.archive is None:
        return None
    if in_s3(settings.archive):
        try:
            return open_s3(parse_s3(settings.archive), settings)
        except PreconditionFailed as error:
            raise StartupError(f"archive: {error.message}") from error
    if settings.backup_dir is None:
        return None
    return FolderStore(settings.backup_dir / settings.archive, must_exist=settings.archive_must_exist)


async def start(settings: AdminSettings) -> AdminService:
    """A running admin service. The caller stops it."""
    service = AdminService(settings)
    await service.start()
    return service
