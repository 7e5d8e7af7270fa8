"""The table of all kinds of findings. Pure.

Programs compare the names, so a released one never changes. `make docs` writes the reference page from this table, and
adds new names to the list of public interfaces.

A kind that is not here counts as a problem, also for earlier releases. So a note travels as *advice*, in fields of its
own.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final, NamedTuple


class Severity(StrEnum):
    """The severity of a finding."""

    PROBLEM = "problem"  # an operator may have to act
    NOTE = "note"


class Subject(StrEnum):
    """The type of thing that a finding is about."""

    CLUSTER = "none"
    MACHINE = "machine"
    NODE = "node"
    PROCESS = "process"  # a node id, or the address of another service
    TABLE = "table"
    SHARD = "shard"
    OPERATION = "operation"
    PLACE = "place"  # the directory or URL of a backup or an archive


class Topic(StrEnum):
    """The sections of the reference page."""

    MACHINES = "Machines"
    PROCESSES = "Processes"
    CLIENTS = "Clients"
    LIMITS = "Limits"
    COORDINATORS = "Coordinators"
    NETWORK = "Network"
    DISKS = "Disks"
    SHARDS = "Shards"
    OPERATIONS = "Operations"
    INDEXES = "Indexes"
    QUEUES = "Queues"
    BACKUPS = "Backups"
    MIRRORS = "Mirrors"
    SECURITY = "Security"


class Kind(NamedTuple):
    """The definition of one kind of finding."""

    topic: Topic
    severity: Severity
    subject: Subject
    meaning: str
    explains: tuple[str, ...]  # kinds of which this one is the cause: see `causes.py`
    is_known_note: bool  # all releases know that it is a note, so it does not travel as advice


KINDS: Final[dict[str, Kind]] = {}


class _Section(NamedTuple):
    """Adds the rows of one topic. Each method returns the name."""

    topic: Topic

    def problem(self, name: str, subject: Subject, meaning: str, *, explains: tuple[str, ...] = ()) -> str:
        return _add(name, Kind(self.topic, Severity.PROBLEM, subject, meaning, explains, is_known_note=False))

    def note(
        self, name: str, subject: Subject, meaning: str, *, explains: tuple[str, ...] = (), is_known: bool = False
    ) -> str:
        return _add(name, Kind(self.topic, Severity.NOTE, subject, meaning, explains, is_known))


def _add(name: str, kind: Kind) -> str:
    if name in KINDS:
        raise ValueError(f"the kind {name} is defined twice")
    KINDS[name] = kind
    return name


def is_problem(name: str) -> bool:
    return name not in KINDS or KINDS[name].severity is Severity.PROBLEM


def travels_as_advice(name: str) -> bool:
    return not is_problem(name) and not KINDS[name].is_known_note


def topic_of(name: str) -> Topic | None:
    return KINDS[name].topic if name in KINDS else None


def subject_of(name: str) -> Subject | None:
    return KINDS[name].subject if name in KINDS else None


_ABSENCE: Final = ("process-stopped", "process-silent")
_DOWN: Final = ("node-away", "coordinator-down", "gateway-down")
_OUTAGE: Final = (*_DOWN, "machine-down")

_machines = _Section(Topic.MACHINES)
RESTART_BLOCKED: Final = _machines.problem(
    "restart-blocked", Subject.MACHINE, "The next start of `flotta server` would fail, for the reason that is given."
)
SERVER_DOWN: Final = _machines.problem(
    "server-down",
    Subject.MACHINE,
    "`flotta server` is not running on the machine of the command line, for the reason that is given.",
    explains=("process-silent", *_OUTAGE, "no-coordinator-leads"),
)
SERVICE_FAILING: Final = _machines.problem(
    "service-failing",
    Subject.MACHINE,
    "`flotta server` has to restart a service again and again, because it exits or is killed.",
    explains=(*_OUTAGE, "no-coordinator-leads"),
)
SERVICE_RESTARTED: Final = _machines.note(
    "service-restarted",
    Subject.MACHINE,
    "`flotta server` has restarted a service that has just exited, or was recently killed.",
)
SERVER_SUSPENDED: Final = _machines.problem(
    "server-suspended", Subject.PROCESS, "The `flotta server` that started a service is suspended by a signal."
)
FILES_NOT_UPDATED: Final = _machines.problem(
    "files-not-updated",
    Subject.MACHINE,
    "`flotta server` cannot keep the certificate or other files of its data directory current.",
)
ROTATION_UNFINISHED: Final = _machines.note(
    "rotation-unfinished", Subject.MACHINE, "A machine has begun a rotation of the CA and secrets, and not finished it."
)
MACHINE_DOWN: Final = _machines.note(
    "machine-down", Subject.MACHINE, "A machine is down, and can be retired if it is permanently lost."
)
MACHINE_RETIRING: Final = _machines.note("machine-retiring", Subject.MACHINE, "A machine is being retired.")
RETIREMENT_STALLED: Final = _machines.problem(
    "retirement-stalled",
    Subject.MACHINE,
    "A retirement makes no progress, for the reason that is given.",
    explains=(MACHINE_RETIRING,),
)
NOT_FAULT_TOLERANT: Final = _machines.note(
    "not-fault-tolerant", Subject.CLUSTER, "A cluster of `flotta server` cannot survive the loss of a machine yet."
)
MAJORITY_ON_ONE_MACHINE: Final = _machines.note(
    "majority-on-one-machine", Subject.MACHINE, "One machine has most replicas of a shard."
)
CLOCK_OUT_OF_BOUNDS: Final = _machines.problem(
    "clock-out-of-bounds", Subject.PROCESS, "The clock of a node or an admin service differs from most others."
)

_processes = _Section(Topic.PROCESSES)
NODE_AWAY: Final = _processes.problem("node-away", Subject.NODE, "A storage node is not ALIVE.")
COORDINATOR_DOWN: Final = _processes.problem(
    "coordinator-down", Subject.PROCESS, "A coordinator does not answer, or the address has none."
)
GATEWAY_DOWN: Final = _processes.problem("gateway-down", Subject.PROCESS, "A gateway does not answer, or is not ready.")
PROCESS_STOPPED: Final = _processes.note(
    "process-stopped", Subject.PROCESS, "A member that is down was shut down cleanly."
)
PROCESS_SILENT: Final = _processes.note(
    "process-silent", Subject.PROCESS, "A member that is down has reported no exit."
)
PROCESS_EXITED: Final = _processes.note(
    "process-exited", Subject.PROCESS, "A process has failed, and may be running again.", explains=_OUTAGE
)
PROCESS_FAILING: Final = _processes.problem(
    "process-failing", Subject.PROCESS, "A process is in a crash loop.", explains=_OUTAGE
)
PROCESS_RESTARTS: Final = _processes.note(
    "process-restarts", Subject.PROCESS, "A process was shut down cleanly six times within 10 minutes."
)
RELEASE_OUTDATED: Final = _processes.problem(
    "release-outdated",
    Subject.PROCESS,
    "A process that is down or failing ran a release from before the last finished upgrade.",
    explains=_OUTAGE,
)
LOOP_BLOCKED: Final = _processes.problem(
    "loop-blocked",
    Subject.PROCESS,
    "The event loop of a process is blocked, and not by its disk.",
    explains=(*_ABSENCE, *_OUTAGE),
)
GATEWAY_SILENT: Final = _processes.note(
    "gateway-silent", Subject.PROCESS, "A gateway has stopped reporting without a clean shutdown."
)
ADMIN_SILENT: Final = _processes.note(
    "admin-silent", Subject.PROCESS, "An admin service has stopped reporting without a clean shutdown."
)
SERVICE_MISSING: Final = _processes.problem(
    "service-missing",
    Subject.PROCESS,
    "The gateway or admin service of a running `flotta server` is silent.",
    explains=(GATEWAY_SILENT, ADMIN_SILENT),
)
GATEWAY_REMARK: Final = _processes.note(
    "gateway-remark", Subject.PROCESS, "A gateway reports something that is worth knowing."
)
GATEWAY_ADDRESS_SHARED: Final = _processes.note(
    "gateway-address-shared", Subject.PROCESS, "Several gateways report the same address."
)
LOG_EVENT_REPEATS: Final = _processes.note(
    "log-event-repeats", Subject.PROCESS, "A process has been logging the same error or warning for 10 s or more."
)
SETTINGS_DIFFER: Final = _processes.note(
    "settings-differ",
    Subject.CLUSTER,
    "Processes of one service differ in a setting that they should share, such as the archive, its retention, the "
    "source of mirrors, or the planner's limits. A restarted coordinator learns the settings within 5 minutes.",
)
SETTING_RISKY: Final = _processes.note(
    "setting-risky",
    Subject.CLUSTER,
    "A setting turns off moves, leadership transfers or background checks, delays the replacement of lost replicas by "
    "over 6 hours, or keeps the archive for less than a day.",
)
NODE_FLAPPING: Final = _processes.note(
    "node-flapping",
    Subject.NODE,
    "A node has come back several times, and gets no replicas for a while.",
    is_known=True,
)
COPY_REFUSED: Final = _processes.problem(
    "copy-refused", Subject.NODE, "The coordinators refuse a process that runs on a copy of a node's data directory."
)

_clients = _Section(Topic.CLIENTS)
CLIENT_ERRORS: Final = _clients.note(
    "client-errors",
    Subject.PROCESS,
    "A gateway has been returning the same error for 10 s or more. Missing keys never count, and failed conditions "
    "only from 20 a second.",
)
REQUESTS_SLOW: Final = _clients.note(
    "requests-slow",
    Subject.PROCESS,
    "In the last 15 s, a tenth of a gateway's gets and puts took over 0.25 s, of its commits over 0.5 s, or of its "
    "batches over 2.5 s.",
)
KEYS_CONTENDED: Final = _clients.note(
    "keys-contended",
    Subject.NODE,
    "For 10 s or more, two transactions a second have had to queue for the keys of a table after a conflict.",
)
KEY_HOT: Final = _clients.note(
    "key-hot", Subject.NODE, "For 10 s or more, one key has had most commits of its shard, and 8 a second."
)
LOCKS_HELD: Final = _clients.note(
    "locks-held", Subject.NODE, "A lock has been held for 20 s or more, while other clients wait or are refused."
)
SCANS_HEAVY: Final = _clients.note(
    "scans-heavy", Subject.NODE, "For 10 s or more, large scans, counts or queries have kept reading a table."
)
SNAPSHOTS_HELD: Final = _clients.note(
    "snapshots-held", Subject.NODE, "A snapshot has been open for 5 minutes, or 100 have not been read for 20 s."
)
WATCHES_SLOW: Final = _clients.note(
    "watches-slow", Subject.PROCESS, "For 10 s or more, a gateway has been pausing watches whose clients read slowly."
)

_limits = _Section(Topic.LIMITS)
CONNECTIONS_EXHAUSTED: Final = _limits.problem(
    "connections-exhausted", Subject.PROCESS, "A process refuses connections, because it is at its limit."
)
CONNECTIONS_NEAR_LIMIT: Final = _limits.note(
    "connections-near-limit", Subject.PROCESS, "A process uses 90% of its limit on connections."
)
FILES_NEAR_LIMIT: Final = _limits.problem(
    "files-near-limit", Subject.PROCESS, "A process uses 90% of its limit on open files."
)
MEMORY_NEAR_LIMIT: Final = _limits.note(
    "memory-near-limit",
    Subject.PROCESS,
    "A process uses 90% of its control group's memory limit, `RLIMIT_DATA` or `RLIMIT_AS`.",
)
MEMORY_STARVED: Final = _limits.note(
    "memory-starved",
    Subject.PROCESS,
    "The container, unit or machine of a process stalled for lack of memory for 20% of the last 10 s.",
)
THREADS_NEAR_LIMIT: Final = _limits.problem(
    "threads-near-limit", Subject.PROCESS, "The container or unit of a process uses 90% of its limit on threads."
)
CPU_THROTTLED: Final = _limits.problem(
    "cpu-throttled",
    Subject.PROCESS,
    "A CPU quota of less than half a core throttled a process in half of its periods of the last 10 s.",
)
CPU_QUOTA_REACHED: Final = _limits.note("cpu-quota-reached", Subject.PROCESS, "A larger CPU quota throttles a process.")
CPU_STARVED: Final = _limits.note(
    "cpu-starved",
    Subject.PROCESS,
    "A process waited for a core for 60% of the last 10 s, and ten times as long as it ran.",
)
LOOP_SATURATED: Final = _limits.note(
    "loop-saturated", Subject.PROCESS, "The event loop of a process ran for 80% of the last 10 s."
)
MACHINE_MEMORY_LOW: Final = _limits.note(
    "machine-memory-low", Subject.NODE, "Less than 5% of the memory of a node's machine is available."
)
LIMIT_NEAR: Final = _limits.note(
    "limit-near", Subject.CLUSTER, "The cluster is near its limit on tables, shards, nodes or credentials."
)
MANY_REPLICAS: Final = _limits.note(
    "many-replicas", Subject.NODE, "A node has more replicas than it should be planned for."
)

_coordinators = _Section(Topic.COORDINATORS)
NO_COORDINATOR_LEADS: Final = _coordinators.problem(
    "no-coordinator-leads", Subject.CLUSTER, "No coordinator returns the shard map."
)
COORDINATOR_NOT_READY: Final = _coordinators.problem(
    "coordinator-not-ready", Subject.PROCESS, "A coordinator runs, but does not participate."
)
NODES_UNHEARD: Final = _coordinators.problem(
    "nodes-unheard", Subject.CLUSTER, "No coordinator returned the warnings of the nodes."
)
CLUSTERS_MIXED: Final = _coordinators.problem(
    "clusters-mixed", Subject.CLUSTER, "The given addresses belong to two clusters."
)
PEERS_OUTDATED: Final = _coordinators.note(
    "peers-outdated",
    Subject.PROCESS,
    "A coordinator was started with `peers` that differ from the roster.",
    is_known=True,
)
ROSTER_CHANGE_STUCK: Final = _coordinators.problem(
    "roster-change-stuck", Subject.CLUSTER, "A change of the coordinators does not finish."
)
MAP_OUTDATED: Final = _coordinators.problem(
    "map-outdated", Subject.NODE, "A node gets an older shard map than it has acted on."
)

_network = _Section(Topic.NETWORK)
LINK_BROKEN: Final = _network.problem(
    "link-broken", Subject.CLUSTER, "Running processes cannot connect to each other.", explains=_OUTAGE
)
ADDRESS_LOST: Final = _network.problem(
    "address-lost",
    Subject.MACHINE,
    "The host of a machine is, or resolves to, an IP address that the machine does not have.",
    explains=(*_ABSENCE, *_OUTAGE),
)
LISTEN_MISMATCH: Final = _network.problem(
    "listen-mismatch",
    Subject.MACHINE,
    "`listen` of a machine's service is an address to which its host does not resolve, now or after the next start.",
    explains=("process-silent", *_OUTAGE),
)
CONNECTIONS_BLOCKED: Final = _network.note(
    "connections-blocked",
    Subject.PROCESS,
    "New connections to a gateway or coordinator time out, although a node on its host is ALIVE.",
)
OTHER_CLUSTER: Final = _network.problem(
    "other-cluster",
    Subject.NODE,
    "The address of a DEAD node presents a certificate from the CA of another Flotta cluster.",
    explains=(*_ABSENCE, NODE_AWAY),
)
NAME_UNRESOLVED: Final = _network.problem(
    "name-unresolved", Subject.MACHINE, "A machine cannot resolve its own name, or that of a coordinator."
)
NAME_LOOKUPS_SLOW: Final = _network.note(
    "name-lookups-slow", Subject.MACHINE, "A machine needs more than a second to resolve such a name."
)
NODE_CUT_OFF: Final = _network.problem(
    "node-cut-off",
    Subject.NODE,
    "A node is DEAD for the coordinators, but its port answers.",
    explains=(*_ABSENCE, *_OUTAGE),
)
NOT_REACHED: Final = _network.problem(
    "not-reached", Subject.NODE, "A node sends heartbeats, but the coordinators do not reach it at its address."
)
NODE_NOT_REACHED: Final = _network.note(
    "node-not-reached", Subject.NODE, "The stage at which the caller's own connection to a DEAD node fails."
)
COORDINATOR_NOT_REACHED: Final = _network.note(
    "coordinator-not-reached", Subject.PROCESS, "The caller cannot reach a coordinator that the others reach."
)
GATEWAY_NOT_REACHED: Final = _network.note(
    "gateway-not-reached", Subject.PROCESS, "The caller cannot reach a gateway that reports to the coordinators."
)

_disks = _Section(Topic.DISKS)
DISK_FILLING: Final = _disks.problem("disk-filling", Subject.PROCESS, "A disk is running out of space or inodes.")
DISK_NEARLY_FULL: Final = _disks.problem(
    "disk-nearly-full", Subject.NODE, "A node refuses puts, because its disk is nearly full."
)
DISK_SPACE_NEEDED: Final = _disks.problem("disk-space-needed", Subject.NODE, "Background work waits for disk space.")
DISK_HANGS: Final = _disks.problem(
    "disk-hangs",
    Subject.PROCESS,
    "The event loop of a process is blocked, and one of its threads hangs in disk I/O.",
    explains=(*_ABSENCE, *_OUTAGE),
)
LOG_SYNC_HANGS: Final = _disks.problem(
    "log-sync-hangs",
    Subject.PROCESS,
    "A process answers, but cannot write its Raft log.",
    explains=(*_ABSENCE, *_OUTAGE),
)
LOG_SYNCS_SLOW: Final = _disks.problem("log-syncs-slow", Subject.PROCESS, "Writes to the Raft log are slow.")
LOG_SYNCS_DELAYED: Final = _disks.note(
    "log-syncs-delayed",
    Subject.NODE,
    "Most writes to the Raft log take over 100 ms, or the recent ones take 200 ms on average.",
)
DISK_FAILING: Final = _disks.problem("disk-failing", Subject.NODE, "A disk keeps corrupting files.")
ROWS_UNREADABLE: Final = _disks.problem(
    "rows-unreadable", Subject.NODE, "Rows of a replica are corrupt, or were until recently."
)
MARKS_PASSED: Final = _disks.problem(
    "marks-passed", Subject.NODE, "Scans pass many tombstones, which a compaction removes."
)
HISTORY_FILES: Final = _disks.problem(
    "history-files", Subject.NODE, "A node has trouble with the files of its change history."
)
HISTORY_FILES_OFF: Final = _disks.note(
    "history-files-off", Subject.NODE, "Change history is only in memory, although an archive or a mirror needs it."
)

_shards = _Section(Topic.SHARDS)
NO_SHARDS: Final = _shards.problem("no-shards", Subject.CLUSTER, "The cluster has not been initialized.")
QUORUM_LOST: Final = _shards.problem("quorum-lost", Subject.TABLE, "Shards have lost their quorum.")
QUORUM_IN_DOUBT: Final = _shards.problem(
    "quorum-in-doubt", Subject.TABLE, "Shards may have lost their quorum, because nodes are SUSPECT."
)
NO_LEADER: Final = _shards.problem("no-leader", Subject.SHARD, "Shards have no leader.")
REPLICAS_MISSING: Final = _shards.problem(
    "replicas-missing",
    Subject.TABLE,
    "Shards have too few replicas. A note if the table asks for more than there are nodes. The subject can also be "
    "a shard.",
)
REPLICAS_WITHOUT_LEADER: Final = _shards.problem(
    "replicas-without-leader", Subject.NODE, "Replicas of a node know no leader."
)
CATCHING_UP: Final = _shards.problem("catching-up", Subject.NODE, "Replicas of a node are behind their leaders.")
CANNOT_CATCH_UP: Final = _shards.problem(
    "cannot-catch-up", Subject.NODE, "Followers of a node's shards do not catch up."
)
DEAD_NOT_REPLACED: Final = _shards.problem(
    "dead-not-replaced", Subject.NODE, "No node can take the replicas of a DEAD one."
)
HISTORIES_DIFFER: Final = _shards.problem(
    "histories-differ", Subject.NODE, "A node keeps replicas that their leaders do not know."
)
REPLICAS_DIFFER: Final = _shards.problem(
    "replicas-differ",
    Subject.SHARD,
    "The background check found different replicas, or an index that does not match its rows.",
)
CHECK_OVERDUE: Final = _shards.problem("check-overdue", Subject.SHARD, "The background check of a shard is overdue.")
LEADER_ZONE_UNMET: Final = _shards.problem(
    "leader-zone-unmet", Subject.TABLE, "A table's leaders cannot be in their preferred zone."
)
KEYS_BLOCKED: Final = _shards.problem(
    "keys-blocked", Subject.NODE, "Keys wait for a transaction whose deciding shard is unavailable."
)
TRANSACTIONS_INCOMPLETE: Final = _shards.note(
    "transactions-incomplete", Subject.NODE, "A transaction across shards may be incomplete, because a shard was lost."
)

_operations = _Section(Topic.OPERATIONS)
OPERATION_WAITS: Final = _operations.problem("operation-waits", Subject.OPERATION, "An operation is blocked.")
DRAIN_STUCK: Final = _operations.problem(
    "drain-stuck", Subject.NODE, "No node can take the replicas of one that is being drained."
)
NODE_DRAINED: Final = _operations.note(
    "node-drained", Subject.NODE, "A drained node holds no replicas, and may be stopped.", is_known=True
)
SPLIT_INCOMPLETE: Final = _operations.problem("split-incomplete", Subject.NODE, "A split waits for a DEAD node.")
GROWTH_BLOCKED: Final = _operations.problem(
    "growth-blocked", Subject.TABLE, "A table with the option `grow` needs to split, and cannot until an operator acts."
)
GROWTH_WAITS: Final = _operations.note(
    "growth-waits", Subject.TABLE, "Such a table will split later, or more shards would not help."
)
TABLE_LARGE: Final = _operations.note("table-large", Subject.TABLE, "A table without that option has large shards.")
MANY_SHARDS: Final = _operations.note("many-shards", Subject.TABLE, "A table has more shards than its size needs.")
UPGRADE_HELD: Final = _operations.note(
    "upgrade-held",
    Subject.CLUSTER,
    "The upgrade is held, so it can be undone, and new features wait for `flotta upgrade finish`.",
)

_indexes = _Section(Topic.INDEXES)
INDEX_STALLED: Final = _indexes.problem("index-stalled", Subject.TABLE, "The build of an index is blocked.")
INDEX_DUPLICATES: Final = _indexes.problem(
    "index-duplicates", Subject.TABLE, "Rows have the same value in a unique index."
)
INDEX_INVALID_ROWS: Final = _indexes.note("index-invalid-rows", Subject.TABLE, "Some rows do not fit an index.")

_queues = _Section(Topic.QUEUES)
QUEUE_STALLED: Final = _queues.note("queue-stalled", Subject.NODE, "Queues have ready jobs but no working consumer.")
QUEUE_BEHIND: Final = _queues.note("queue-behind", Subject.NODE, "Jobs have waited for over an hour.")
QUEUE_BACKLOG: Final = _queues.note(
    "queue-backlog",
    Subject.NODE,
    "A job has been ready for 20 s, or has run that long while others are blocked.",
)
QUEUE_RETRYING: Final = _queues.note("queue-retrying", Subject.NODE, "Five or more failed jobs await a retry.")
QUEUE_DEAD_JOBS: Final = _queues.note("queue-dead-jobs", Subject.NODE, "Queues have dead jobs.")
QUEUE_PAUSED: Final = _queues.note("queue-paused", Subject.NODE, "Queues are paused.")
SCHEDULES_STOPPED: Final = _queues.note("schedules-stopped", Subject.NODE, "Schedules add no jobs.")

_backups = _Section(Topic.BACKUPS)
NO_ARCHIVE: Final = _backups.note("no-archive", Subject.CLUSTER, "A cluster of `flotta server` has no archive.")
ARCHIVE_STOPPED: Final = _backups.problem(
    "archive-stopped",
    Subject.PLACE,
    "No admin service writes an archive that the cluster expects.",
)
ARCHIVE_FAILING: Final = _backups.problem(
    "archive-failing", Subject.PROCESS, "An admin service cannot keep its archive complete, or a write to it hangs."
)
CLUSTER_COPIED: Final = _backups.problem(
    "cluster-copied", Subject.PROCESS, "A clone or an old copy of the cluster runs, and was kept out of the archive."
)
DATA_ROLLED_BACK: Final = _backups.note(
    "data-rolled-back", Subject.PROCESS, "Within the last day, the cluster continued from an older copy of its disks."
)
BACKUP_FAILED: Final = _backups.note(
    "backup-failed", Subject.OPERATION, "The newest backup failed. The alerts watch the age of backups."
)
BACKUP_INCOMPLETE: Final = _backups.note(
    "backup-incomplete", Subject.PROCESS, "The backups leave out some tables, which may be intended.", is_known=True
)
RESTORE_RUNNING: Final = _backups.note(
    "restore-running", Subject.PLACE, "Tables lack rows until a restore has finished.", is_known=True
)
RESTORE_INTERRUPTED: Final = _backups.problem(
    "restore-interrupted", Subject.PLACE, "Tables lack rows, because a restore was interrupted."
)

_mirrors = _Section(Topic.MIRRORS)
MIRROR_STOPPED: Final = _mirrors.problem(
    "mirror-stopped", Subject.TABLE, "A mirror does not follow its source. Without a subject if several do not."
)
MIRROR_LEFT_OUT: Final = _mirrors.note(
    "mirror-left-out",
    Subject.TABLE,
    "A table of the source is not mirrored, for example because a table here has its name.",
    is_known=True,
)
MIRROR_OPEN: Final = _mirrors.problem("mirror-open", Subject.PROCESS, "A mirror is more open than its source.")
KEPT_TABLES: Final = _mirrors.note("kept-tables", Subject.TABLE, "Rows that mirrors have removed still take up space.")

_security = _Section(Topic.SECURITY)
CERTIFICATE_ENDS: Final = _security.problem(
    "certificate-ends",
    Subject.PROCESS,
    "A certificate has expired, is not valid yet, or expires soon.",
    explains=(*_ABSENCE, NODE_AWAY, MACHINE_DOWN),
)
CERTIFICATE_IS_SHORT: Final = _security.note(
    "certificate-is-short",
    Subject.PROCESS,
    "A certificate expires within weeks, because it was made for a short time.",
    is_known=True,
)
OWN_CERTIFICATE_ENDS: Final = _security.note(
    "own-certificate-ends", Subject.CLUSTER, "The certificate of the command line expires soon."
)
CERTIFICATE_REJECTED: Final = _security.problem(
    "certificate-rejected", Subject.PROCESS, "A process cannot use its replaced TLS files, and would not restart."
)
INTERNAL_TOKEN_REJECTED: Final = _security.problem(
    "internal-token-rejected",
    Subject.PROCESS,
    "A process cannot use its replaced internal token, and would not restart.",
)
TOKEN_KEYS_REJECTED: Final = _security.problem(
    "token-keys-rejected",
    Subject.PROCESS,
    "A process cannot use its replaced keys for signed tokens, and would not restart.",
)
MIRROR_TOKEN_REJECTED: Final = _security.problem(
    "mirror-token-rejected",
    Subject.PROCESS,
    "A gateway cannot use its replaced token for a source, and would not restart.",
)
ADMIN_KEY_UNUSABLE: Final = _security.problem(
    "admin-key-unusable",
    Subject.PROCESS,
    "An admin service cannot use its replaced key file, so the previous key stays valid.",
)
NODE_TLS_MISMATCH: Final = _security.problem(
    "node-tls-mismatch",
    Subject.NODE,
    "While TLS is being turned on or off, others cannot reach a node, now or in the next round.",
    explains=(*_ABSENCE, *_OUTAGE),
)
PLAINTEXT_ACCEPTED: Final = _security.note(
    "plaintext-accepted",
    Subject.PROCESS,
    "A process with TLS also accepts connections without it, as its `tls_mode` says.",
    is_known=True,
)

DOWN_KINDS: Final = frozenset({NODE_AWAY, COORDINATOR_DOWN, GATEWAY_DOWN})
STALLED_KINDS: Final = frozenset({DISK_HANGS, LOOP_BLOCKED, LOG_SYNC_HANGS})
"""The subject of these kinds runs, but its replicas do not work."""
RESTORE_KINDS: Final = frozenset({RESTORE_RUNNING, RESTORE_INTERRUPTED})
"""Kinds about tables that still lack rows of a backup."""
REJECTION_KINDS: Final = frozenset(
    {CERTIFICATE_REJECTED, TOKEN_KEYS_REJECTED, MIRROR_TOKEN_REJECTED, INTERNAL_TOKEN_REJECTED}
)
"""A process with such a notice would not work after a restart."""
