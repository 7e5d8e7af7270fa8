"""The features that an older release cannot read in a log, each with the release level that added it. Pure.

A leader uses a feature only while the cluster uses that level, and every member of its group has reported it
(`flotta_consensus/levels.py`).
The comments name the coordinators' commands and fields. `flotta_storage/command_registry.py` names the feature of each
command in a shard's log.

Invariant: the level of a released feature never changes. A new feature gets a level above all released ones.
"""

from __future__ import annotations

import enum
import re
from typing import Final

# The floor: the previous release, and its level. `make release` requires that it is raised after each minor release.
FLOOR_RELEASE: Final = "0.10.0"
FLOOR: Final = 35


@enum.unique
class Feature(enum.Enum):
    """Something new in logs or stored data, with the release level that added it.

    `label` completes messages such as "node-1 runs a release without ...".
    """

    BASE = 0, "shards"  # all that is older than release levels
    TABLES = 2, "tables"  # create_table, drop_table
    RESTORED_TABLES = 3, "tables"  # create_tables_for_restore; begin_copy into a cluster that has tables
    TABLE_OPTIONS = 4, "options of tables"  # set_table_options
    TAGS = 4, "tables with tags"
    TRANSACTIONS = 4, "transactions"
    CALLS = 5, "calls as this one logs them"
    CLEARS = 6, "deletions of whole ranges"
    STAGED_TABLES = 7, "tables that replace others"  # stage_table, replace_table, unstage_table
    CREDENTIALS = 8, "credentials"  # create_credential, drop_credential, rotate_credential, set_grant
    NAMESPACES = 8, "namespaces"  # create_namespace
    NODE_STARTS = 9, "logged starts of nodes"  # note_starts
    RESTORES = 9, "restores that can be interrupted"  # hold_default, restore_tables, finish_restore, abandon_restore
    PLACEMENT_FIELDS = 10, "placement fields"  # of recover_shard, begin_compaction, rebalance, and of new tables
    MIRRORS = 11, "mirrors"  # create_mirror, show_mirror, copy_mirror, promote_mirror, finish_mirror
    # commit_mirror, cancel_mirror, drop_mirror; fields of promote_mirror and set_table_options
    CANCELLABLE_PROMOTIONS = 12, "mirrors"
    AUTHORS = 13, "authors of commands"  # `author` of all commands
    MIRROR_PERMISSIONS = 14, "mirrors of closed tables"  # limit_mirror; fields of create_mirror
    MIRROR_GUARDS = 14, "guarded mirrors"  # fields of copy_mirror
    TERM_LOGS = 14, "term logs"
    IMPORTED_IDS = 14, "the import of request ids"
    TRANSIENT_LOCKS = 15, "client.lock"  # `shared` of create_namespace; leaders delete the rows of such locks
    REJOINS = 16, "tables that rejoin their source"  # rejoin_mirror; fields of commit_mirror and set_table_options
    AVOIDED_NODES = 16, "avoided nodes"  # `avoid` of init_shards and abandon_restore
    GROWING_TABLES = 17, "growing tables"  # grow_table; the option `grow`
    PREPARED_SPLITS = 17, "prepared splits"  # switch_split; `prepare` of set_shard_count
    RELEASING_PRUNES = 17, "prunes that release their shard"
    MIRRORED_SPLITS = 17, "mirrors that follow splits"  # split_mirror
    MACHINES = 17, "machines of nodes"  # `machine` of hello_node
    CROSS_SHARD = 18, "transactions across shards"
    TIMED_IDS = 19, "request ids that are stored by time"
    WAITING_PARTS = 20, "transactions with a request id or a scan of several shards"
    LOST_TABLES = 20, "drops of lost tables"  # drop_lost_table
    PLANNED_RESTARTS = 20, "planned restarts"  # `planned` of observe_nodes
    MOVED_OPTIONS = 20, "options that move with a promotion"  # fields of commit_mirror
    HELD_SWEEPS = 20, "expiry during a split"
    DIRECT_SEALS = 20, "seals without a history"
    LEADER_ZONES = 21, "leader zones"  # the option `leader_zone`
    # create_index, drop_index, finish_index, mirror_indexes; `indexes` of restore_tables
    INDEXES = 22, "secondary indexes"
    QUEUES = 23, "queues"
    # the second extraction and `strict` in index definitions; `error_kind` of finish_index
    EXTENDED_INDEXES = 24, "strict indexes and the newer kinds of field"
    CODED_DECISIONS = 24, "decisions with arguments"  # the field `coded` of all commands
    # rows of a queue that an older leader would ignore
    QUEUE_CONTROLS = 25, "groups, schedules and limits of queues"
    TRANSACTION_QUERIES = 25, "queries in transactions"
    QUERY_LOCKS = 26, "locks on ranges of an index"
    EXTENDED_PUTS = 26, "the steps rewrite and put_unless"
    SCHEDULE_STATES = 26, "schedules without overlap"  # `no_overlap` and `error` in a schedule's row
    GROUP_RANKS = 26, "groups that take turns"  # an older leader would report such jobs as overdue
    EXPECTED_ARCHIVES = 27, "a record of archives"  # expect_archive, mark_archive_stopped, end_archives
    MERGED_TERMS = 28, "term logs that survive a merge"
    TABLE_ORIGINS = 28, "origins of restored tables"  # `saved_ms` of restore_tables
    # begin_roster_change, end_roster_change; `roster` of recover_coordinators
    ROSTER_CHANGES = 29, "changes of the coordinators"
    ALL_FACTORS = 30, "setting the replication factor of all tables"  # set_all_replication_factors
    KEPT_TABLES = 31, "kept tables"  # set_aside_mirror, keep_rows, restore_kept, drop_kept; fields of copy_mirror
    # identify_tables, note_source; `seed` of all commands, and `source_uid` of those about mirrors
    NAMED_HISTORY = 32, "random ids of tables and terms"
    ARCHIVE_HISTORIES = 32, "a new history in the archive"  # the suffix `-hN` of its files
    SKIPPED_GROUPS = 33, "ids that a rollback does not reuse"  # the field `group_min` of all commands
    HELD_UPGRADES = 34, "held upgrades"  # finish_upgrade
    ORDERED_REJOINS = 35, "confirmations that outlast a split of the source"  # the field `orders_copy` of rejoin_mirror
    # declare_index; `skips_invalid` in index definitions
    DECLARED_INDEXES = 36, "changes to the strictness of an index"
    # `derives_grants` of finish_upgrade; `derived` of grants; `saved_limits` of tables
    DERIVED_GRANTS = 37, "implicit permissions"
    STORED_SIGN_OUTS = 37, "stored sign-outs"  # set_sign_outs
    REVISION_EPOCHS = 37, "revisions that a restore does not reuse"  # of the embedded database
    PRIVATE_MAP = 37, "a shard map that needs a permission"  # stores nothing; earlier releases read it without a token
    LOGGED_RULES = 37, "read-only tables in the logs of their shards"
    CREATION_TIMES = 37, "the step restore"

    def __init__(self, level: int, label: str) -> None:
        self.level = level
        self.label = label


def waits_for_finish(label: str) -> str:
    """The message for a feature that this release has, but whose level the cluster does not use yet."""
    return f"the upgrade is not finished, so the cluster cannot use {label} yet: run `flotta upgrade finish`"


def release_order(release: str) -> tuple[int, ...]:
    """A sort key for versions. A build from changed sources, as `1.2.3+s52a814ec`, comes after its release. Text that
    is no version comes first."""
    match = re.match(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})(\+?)", release)
    if match is None:
        return ()
    *numbers, plus = match.groups()
    return (*map(int, numbers), len(plus))


def is_below_floor(release: str) -> bool:
    return release_order(release) < release_order(FLOOR_RELEASE)


def below_floor_message(who: str) -> str:
    return (
        f"{who} runs a release before {FLOOR_RELEASE}, which cannot share a cluster with this one: upgrade it to "
        f"{FLOOR_RELEASE} first, or stop it and start it with this release"
    )
