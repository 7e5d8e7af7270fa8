"""The parts of the admin service that the API and the console use."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from flotta_runtime.clock import Clock
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.security.metrics_access import MetricsAccess
from flotta_runtime.stats.recorder import StatsRecorder

from flotta_admin.backups.archiver.archiver import Archiver
from flotta_admin.backups.copier import Copier
from flotta_admin.backups.inventory.backup_folder import BackupFolder
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.cluster.key_client import KeyClient
from flotta_admin.cluster.known_map import MapCache
from flotta_admin.cluster.node_clients import NodeCommands, NodeProbe
from flotta_admin.cluster.status import StatusReader
from flotta_admin.operations.compactions import Compactions
from flotta_admin.operations.coordinator_recovery import RecoveryCommands


@dataclass(frozen=True, slots=True)
class Context:
    """The parts of the admin service that the API and the console use."""

    coordinators: CoordinatorClient
    probe: NodeProbe
    orders: NodeCommands
    copier: Copier
    keys: KeyClient
    compactions: Compactions
    recovery_commands: RecoveryCommands
    metrics: Metrics
    clock: Clock
    readiness: Callable[[], tuple[bool, str]]
    known_map: MapCache
    status: StatusReader
    figures: StatsRecorder  # of this service
    archiver: Archiver | None = None  # None: this service archives nothing
    backups: BackupFolder | None = None  # None: this service has no `backup_dir`
    metrics_access: MetricsAccess = field(default_factory=MetricsAccess)


async def check_disk(context: Context) -> None:
    """Unavailable if the disk with the backups does not answer. Accessing it then would block forever."""
    if context.backups is not None:
        await context.backups.check()
