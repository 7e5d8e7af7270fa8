"""All commands of a shard's log, each with its effects, and its feature if the previous release lacks it. Pure.

Invariant: indexes are maintained for every command. The build generates Rust code from `COMMANDS`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from flotta_cluster.features import Feature
from flotta_replica.api import Command, Overlay, VectorHandler
from flotta_replica.registry import Registry

from flotta_storage.applier.runs import apply_run
from flotta_storage.backups.restored_rows import LOAD, load_rows
from flotta_storage.calls.calls_command import CALLS, apply_calls
from flotta_storage.core import keys
from flotta_storage.core.commands import apply_members
from flotta_storage.core.log_commands import Effect, LogCommand
from flotta_storage.core.logged_rule import RULE, log_rule
from flotta_storage.core.named_terms import TERM, end_term, name_term
from flotta_storage.core.shard_state import Stage
from flotta_storage.core.unsafe_recovery import RECOVERY, apply_recoveries
from flotta_storage.core.writes import WRITE
from flotta_storage.cross_shard.home_commands import DECIDE, FENCE, fence
from flotta_storage.cross_shard.part_commands import FINISH, PREPARE
from flotta_storage.deletion.clear_command import CLEAR, apply_clears
from flotta_storage.deletion.expire_command import (
    EXPIRE,
    apply_careful_expiries,
    apply_expiries,
    apply_expiries_with_timed_ids,
    sweep_held_shard,
)
from flotta_storage.indexes.build_commands import BUILD, DEFINE, build_index, define_indexes, tighten_indexes
from flotta_storage.indexes.maintenance import with_indexes
from flotta_storage.merge.merge_source import END_HISTORY, SEAL, START_HISTORY, end_history, seal, start_history
from flotta_storage.merge.merge_target import (
    CANCEL_MERGE,
    COPY,
    MERGE,
    START_MERGE,
    cancel_merge,
    copy,
    copy_with_lineage,
    merge,
    merge_mirror,
    start_merge,
)
from flotta_storage.mirrors.mirror_command import (
    MIRROR,
    REOPEN,
    apply_steps,
    apply_witnessed_step,
    record_split,
    reopen,
)
from flotta_storage.mirrors.request_ids import IMPORT, import_ids
from flotta_storage.mirrors.timed_terms import record_term
from flotta_storage.queues.take_command import TAKE
from flotta_storage.split.split_commands import (
    PRUNE,
    SPLIT,
    prune_rows,
    split_shard,
)
from flotta_storage.txns.txn_command import TXN


def one_by_one(apply: Callable[[Overlay, Command], Any]) -> VectorHandler:
    """The handler of a run of entries that are applied one after the other."""
    return lambda overlay, commands: [apply(overlay, command) for command in commands]


_PREPARE_EFFECTS: Final = Effect.LOCKS_KEYS | Effect.PASSES_LOCKS
_DECIDE_EFFECTS: Final = Effect.RECORDS_IDS | Effect.PASSES_LOCKS
_COPY_EFFECTS: Final = Effect.CHANGES_SHARD | Effect.ADDS_UNCHECKED_ROWS
_MIRROR_EFFECTS: Final = _COPY_EFFECTS | Effect.CLEARS_RANGES

COMMANDS: Final = (
    # Requests of clients
    LogCommand(WRITE, 1, Effect.RECORDS_IDS),
    LogCommand(WRITE, 2, Effect.RECORDS_IDS, feature=Feature.EXPIRY_TIMES),
    LogCommand(TXN, 1, Effect.RECORDS_IDS),
    LogCommand(TXN, 2, Effect.RECORDS_IDS),
    LogCommand(TXN, 3, Effect.RECORDS_IDS, feature=Feature.CREATION_TIMES),
    LogCommand(CALLS, 1, Effect.RECORDS_IDS, apply_calls),
    LogCommand(TAKE, 1, Effect.RECORDS_IDS),
    LogCommand(CLEAR, 1, Effect.CLEARS_RANGES, apply_clears),
    # Transactions across shards
    LogCommand(PREPARE, 1, _PREPARE_EFFECTS),
    LogCommand(PREPARE, 2, _PREPARE_EFFECTS),
    LogCommand(PREPARE, 3, _PREPARE_EFFECTS),
    LogCommand(PREPARE, 4, _PREPARE_EFFECTS),
    LogCommand(PREPARE, 5, _PREPARE_EFFECTS, feature=Feature.BOUNDED_ADDS),
    LogCommand(DECIDE, 1, _DECIDE_EFFECTS),
    LogCommand(DECIDE, 2, _DECIDE_EFFECTS),
    LogCommand(DECIDE, 3, _DECIDE_EFFECTS),
    LogCommand(DECIDE, 4, _DECIDE_EFFECTS),
    LogCommand(DECIDE, 5, _DECIDE_EFFECTS, feature=Feature.BOUNDED_ADDS),
    LogCommand(FINISH, 1, Effect.PASSES_LOCKS),
    LogCommand(FENCE, 1, Effect.NONE, one_by_one(fence)),
    # Expiry
    LogCommand(EXPIRE, 1, Effect.NONE, apply_expiries),
    LogCommand(EXPIRE, 2, Effect.NONE, apply_careful_expiries),
    # It changes the form in which request ids are stored, on which no write's result depends.
    LogCommand(EXPIRE, 3, Effect.NONE, apply_expiries_with_timed_ids),
    LogCommand(EXPIRE, 4, Effect.NONE, one_by_one(sweep_held_shard)),
    # Indexes
    LogCommand(DEFINE, 1, Effect.CHANGES_SHARD, one_by_one(define_indexes)),
    LogCommand(DEFINE, 2, Effect.CHANGES_SHARD, one_by_one(define_indexes)),
    LogCommand(DEFINE, 3, Effect.CHANGES_SHARD, one_by_one(tighten_indexes), feature=Feature.DECLARED_INDEXES),
    LogCommand(BUILD, 1, Effect.NONE, one_by_one(build_index)),
    # Options of the table
    LogCommand(RULE, 1, Effect.CHANGES_SHARD, one_by_one(log_rule), feature=Feature.LOGGED_RULES),
    # Restores and recovery
    LogCommand(LOAD, 1, _COPY_EFFECTS, one_by_one(load_rows)),
    LogCommand(RECOVERY, 1, Effect.CHANGES_SHARD, apply_recoveries),
    # Mirrors
    LogCommand(MIRROR, 1, _MIRROR_EFFECTS, apply_steps),
    LogCommand(MIRROR, 2, _MIRROR_EFFECTS, one_by_one(record_split)),
    LogCommand(MIRROR, 3, _MIRROR_EFFECTS, one_by_one(apply_witnessed_step)),
    LogCommand(REOPEN, 1, Effect.CHANGES_SHARD, one_by_one(reopen)),
    LogCommand(IMPORT, 1, Effect.CHANGES_SHARD, one_by_one(import_ids)),
    LogCommand(TERM, 1, Effect.CHANGES_SHARD, one_by_one(record_term)),
    LogCommand(TERM, 2, Effect.CHANGES_SHARD, one_by_one(name_term)),
    # Splits
    LogCommand(SPLIT, 1, Effect.CHANGES_SHARD, one_by_one(split_shard)),
    LogCommand(PRUNE, 1, Effect.CHANGES_SHARD, one_by_one(prune_rows)),
    LogCommand(PRUNE, 2, Effect.CHANGES_SHARD, one_by_one(partial(prune_rows, release=True))),
    # Merges
    LogCommand(START_HISTORY, 1, Effect.CHANGES_SHARD, one_by_one(start_history)),
    LogCommand(SEAL, 1, Effect.CHANGES_SHARD, one_by_one(seal)),
    LogCommand(SEAL, 2, Effect.CHANGES_SHARD, one_by_one(partial(seal, stage=Stage.SERVES))),
    LogCommand(END_HISTORY, 1, Effect.CHANGES_SHARD, one_by_one(end_history)),
    LogCommand(START_MERGE, 1, Effect.CHANGES_SHARD, one_by_one(start_merge)),
    LogCommand(COPY, 1, Effect.CHANGES_SHARD, one_by_one(copy)),
    LogCommand(COPY, 2, Effect.CHANGES_SHARD, one_by_one(copy_with_lineage)),
    LogCommand(MERGE, 1, _COPY_EFFECTS, one_by_one(merge)),
    LogCommand(MERGE, 2, _COPY_EFFECTS, one_by_one(merge_mirror)),
    LogCommand(CANCEL_MERGE, 1, Effect.CHANGES_SHARD, one_by_one(cancel_merge)),
)

_KEPT_ROWS: Final = (
    keys.LEDGER_KEY,
    keys.SHARD_KEY,
    keys.SPLIT_KEY,
    keys.HISTORY_KEY,
    keys.MERGE_KEY,
    keys.MIRROR_KEY,
    keys.TERMS_KEY,
    keys.MERGED_TERMS_KEY,
    keys.NAMED_TERMS_KEY,
    keys.INDEXES_KEY,
    keys.RULE_KEY,
)


def new_registry() -> Registry:
    registry = Registry(spares_lost_rows=True)
    for command in COMMANDS:
        if command.handler is not None:
            registry.vector(command.name, version=command.version)(with_indexes(command, command.handler))
    registry.bulk(apply_run, [(command.name, command.version) for command in COMMANDS if command.handler is None])
    registry.on_members(apply_members)
    registry.on_term(end_term)
    for row_key in _KEPT_ROWS:
        registry.keep_row(row_key)
    return registry
