"""Changes the options of a table."""

from __future__ import annotations

from dataclasses import replace

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.tables.table_options import (
    options_in,
)
from flotta_cluster.times import format_duration

from flotta_coordinator.core import checks
from flotta_coordinator.core.commands.table_commands import SetTableOptions
from flotta_coordinator.core.draft import Draft
from flotta_coordinator.core.results import Applied
from flotta_coordinator.core.state import Table
from flotta_coordinator.core.tables.growing_tables import why_never_grows
from flotta_coordinator.core.tables.table_transitions import check_leader_zone


def set_table_options(draft: Draft, command: SetTableOptions) -> Applied:
    table = draft.existing_table(command.table_id)
    changes = options_in(command)
    checks.check_options(changes)
    if command.moved_to:
        checks.check_id("moved_to", command.moved_to)
    if command.dated and table.mirror is not None:  # a late request of the promotion before its rejoin
        raise checks.unmet(
            ErrorReason.IS_MIRROR, "moved_to", f"{table.name} is a mirror, so no cluster can take it over"
        )
    if table.kept is not None and (changes or command.moved_to):
        raise checks.unmet(
            ErrorReason.TABLE_KEPT,
            "name",
            f"{table.name} is a kept table: first restore it with `flotta mirror restore`",
        )
    if command.grow and (obstacle := why_never_grows(table)):
        raise checks.unmet(ErrorReason.CANNOT_GROW, "grow", obstacle)
    check_leader_zone(draft.base, command.leader_zone or "")
    before = table.options
    read_only = before.read_only if command.read_only is None else command.read_only
    options = replace(before, **changes, moved_to=(command.moved_to or before.moved_to) if read_only else "")
    if options.moved_to != before.moved_to:
        options = replace(options, moved_at=0, was_read_only=options.was_read_only and read_only)
    if command.dated and options.moved_to and not options.moved_at:
        was_read_only = before.was_read_only if before.moved_to else before.read_only
        options = replace(options, moved_at=draft.base.map_version + 1, was_read_only=was_read_only)
    changed = replace(table, options=options)
    text = described(changed) + "".join(_describe_change(changed, name) for name in sorted(changes))
    if options != before:
        draft.put_table(changed)
        if command.moved_to:
            draft.decide(
                "table-options/taken-over", table.table_id, table=table.name, cluster=command.moved_to, options=text
            )
        else:
            draft.decide("table-options", table.table_id, options=text)
    return draft.finish(text)


def _describe_change(table: Table, option: str) -> str:
    """The end of a stored sentence, so the words for an option never change."""
    value = getattr(table.options, option)
    match option:
        case "read_only" | "value_bytes_max":
            return ""  # `described` covers them
        case "grow":
            return _growth(table)
        case "leader_zone":
            return f"; it prefers leaders in zone {value}" if value else "; it has no leader zone"
        case "default_ttl_ms":
            return f"; its default TTL is {format_duration(value)}" if value else "; it has no default TTL"
    return f"; {option} is {value}" if value else f"; {option} is cleared"


def _growth(table: Table) -> str:
    if not table.options.grow:
        return ", and does not split by itself"
    if table.num_shards > 1:
        return ", and splits by itself as it grows"
    return (
        ", and splits by itself as it grows. After its first split, transactions, functions, atomic batches and range "
        "deletes, snapshots and the order of watches each cover only one shard, no longer the whole table"
    )


def described(table: Table) -> str:
    if table.options.read_only and table.mirror is not None:
        return f"{table.name} will be read-only once it is promoted; its source takes writes until then"
    if table.options.read_only:
        return f"{table.name} is read-only"
    limit = table.options.value_bytes_max
    return f"{table.name} takes writes" + (f" of values up to {limit} bytes" if limit else "")
