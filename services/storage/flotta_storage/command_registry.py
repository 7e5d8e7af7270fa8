"""The registry of all commands in a shard's log. Pure."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from flotta_replica.api import Command, Overlay, VectorHandler
from flotta_replica.registry import Registry

from flotta_storage.backups.restored_rows import LOAD, LOAD_VERSION, load_rows
from flotta_storage.calls.calls_command import CALLS, CALLS_VERSION, apply_calls
from flotta_storage.core import keys
from flotta_storage.core.commands import apply_members, apply_writes
from flotta_storage.core.shard_state import Stage
from flotta_storage.core.unsafe_recovery import RECOVERY, RECOVERY_VERSION, apply_recoveries
from flotta_storage.core.write_runs import apply_write_runs
from flotta_storage.core.writes import WRITE, WRITE_VERSION
from flotta_storage.cross_shard import home_commands, part_commands
from flotta_storage.cross_shard.simple_parts import apply_parts
from flotta_storage.deletion.clear_command import CLEAR, CLEAR_VERSION, apply_clears
from flotta_storage.deletion.expire_command import (
    EXPIRE,
    apply_careful_expiries,
    apply_expiries,
    apply_expiries_with_timed_ids,
    sweep_held_shard,
)
from flotta_storage.indexes import build_commands
from flotta_storage.indexes.maintenance import maintain_indexes
from flotta_storage.merge import merge_source, merge_target
from flotta_storage.mirrors import mirror_command
from flotta_storage.mirrors.request_ids import IMPORT, IMPORT_VERSION, import_ids
from flotta_storage.mirrors.term_log import TERM, TERM_VERSION, record_term
from flotta_storage.queues.take_command import TAKE, apply_take
from flotta_storage.split.split_commands import (
    PRUNE,
    PRUNE_RELEASING_VERSION,
    PRUNE_VERSION,
    SPLIT,
    SPLIT_VERSION,
    prune_rows,
    split_shard,
)
from flotta_storage.txns.txn_command import TXN, TXN_VERSION, apply_txns


def new_registry() -> Registry:
    registry = Registry(spares_lost_rows=True)
    registry.vector(WRITE, version=WRITE_VERSION)(apply_writes)
    registry.vector(EXPIRE, version=1)(apply_expiries)
    registry.vector(EXPIRE, version=2)(apply_careful_expiries)
    registry.vector(EXPIRE, version=3)(apply_expiries_with_timed_ids)
    registry.vector(EXPIRE, version=4)(one_by_one(sweep_held_shard))
    registry.vector(CLEAR, version=CLEAR_VERSION)(apply_clears)
    registry.vector(mirror_command.MIRROR, version=1)(mirror_command.apply_steps)
    registry.vector(mirror_command.MIRROR, version=2)(one_by_one(mirror_command.record_split))
    registry.vector(mirror_command.REOPEN, version=mirror_command.REOPEN_VERSION)(one_by_one(mirror_command.reopen))
    registry.vector(IMPORT, version=IMPORT_VERSION)(one_by_one(import_ids))
    registry.vector(TERM, version=TERM_VERSION)(one_by_one(record_term))
    registry.vector(TXN, version=TXN_VERSION)(apply_txns)
    registry.vector(CALLS, version=CALLS_VERSION)(apply_calls)
    registry.vector(TAKE)(one_by_one(apply_take))
    registry.vector(LOAD, version=LOAD_VERSION)(one_by_one(load_rows))
    registry.vector(SPLIT, version=SPLIT_VERSION)(one_by_one(split_shard))
    registry.vector(PRUNE, version=PRUNE_VERSION)(one_by_one(prune_rows))
    registry.vector(PRUNE, version=PRUNE_RELEASING_VERSION)(one_by_one(partial(prune_rows, release=True)))
    registry.vector(RECOVERY, version=RECOVERY_VERSION)(apply_recoveries)
    registry.vector(merge_source.START_HISTORY, version=merge_source.VERSION)(one_by_one(merge_source.start_history))
    registry.vector(merge_source.SEAL, version=merge_source.VERSION)(one_by_one(merge_source.seal))
    registry.vector(merge_source.SEAL, version=2)(one_by_one(partial(merge_source.seal, stage=Stage.SERVES)))
    registry.vector(merge_source.END_HISTORY, version=merge_source.VERSION)(one_by_one(merge_source.end_history))
    registry.vector(merge_target.START_MERGE, version=merge_target.VERSION)(one_by_one(merge_target.start_merge))
    registry.vector(merge_target.COPY, version=merge_target.VERSION)(one_by_one(merge_target.copy))
    registry.vector(merge_target.MERGE, version=merge_target.VERSION)(one_by_one(merge_target.merge))
    registry.vector(merge_target.CANCEL_MERGE, version=merge_target.VERSION)(one_by_one(merge_target.cancel_merge))
    for name, apply in ((part_commands.PREPARE, part_commands.prepare), (home_commands.DECIDE, home_commands.decide)):
        for version in part_commands.VERSIONS:
            registry.vector(name, version=version)(partial(apply_parts, name, partial(apply, version=version)))
    finish = partial(apply_parts, part_commands.FINISH, part_commands.finish)
    registry.vector(part_commands.FINISH, version=part_commands.VERSION)(finish)
    registry.vector(home_commands.FENCE, version=part_commands.VERSION)(one_by_one(home_commands.fence))
    registry.bulk(apply_write_runs)
    registry.keep_row(keys.LEDGER_KEY)
    registry.on_members(apply_members)
    for row_key in (keys.SHARD_KEY, keys.SPLIT_KEY, keys.HISTORY_KEY, keys.MERGE_KEY, keys.MIRROR_KEY, keys.TERMS_KEY):
        registry.keep_row(row_key)
    registry.keep_row(keys.INDEXES_KEY)
    maintain_indexes(registry)  # after all commands that write users' rows
    for version in (1, 2):
        registry.vector(build_commands.DEFINE, version=version)(one_by_one(build_commands.define_indexes))
    registry.vector(build_commands.BUILD)(one_by_one(build_commands.build_index))
    return registry


def one_by_one(apply: Callable[[Overlay, Command], Any]) -> VectorHandler:
    """The handler of a run of entries that are applied one after the other."""
    return lambda overlay, commands: [apply(overlay, command) for command in commands]
