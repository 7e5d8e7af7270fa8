"""`flotta table`: creates, lists, shows, changes and drops tables through a gateway."""

from __future__ import annotations

import json
import sys
from contextlib import AbstractContextManager
from dataclasses import asdict
from typing import Annotated

import click
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.health.overview import shard_row
from flotta_cluster.size_display import reclaimable_cell, size_cells, size_json
from flotta_cluster.tables.table_lists import has_hidden_tables
from flotta_cluster.tables.table_options import options_in_words
from flotta_cluster.text_format import count
from flotta_proto.flotta import tables_pb2 as pb

from flotta._core.arguments import as_ttl
from flotta._core.plain_text import printable
from flotta._sync import table_admin
from flotta._sync.calls import Calls
from flotta.command_line.argument_checks import positive_limit
from flotta.command_line.commands.operations import (
    Admin,
    KeyFile,
    Service,
    Wait,
    admin_command,
    answers,
    report_started,
)
from flotta.command_line.commands.rows.keys import Gateway, Json, Timeout
from flotta.command_line.commands.undo import undo
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.gateway_calls import gateway_calls
from flotta.command_line.help_pages import GroupWithHelp
from flotta.command_line.hidden_tables import note_hidden_tables
from flotta.command_line.sizes import read_sizes
from flotta.command_line.support import Exit, confirm_by_typing, duration_ms, fail, find
from flotta.command_line.tables import console, shard_table, table, with_size_columns
from flotta.errors import FlottaError, PreconditionFailedError
from flotta.models import Duration

LIST_HINT = "`flotta table list` lists the existing tables"

group = GroupWithHelp(
    help="""Create, inspect, change and drop tables.

    A table is a keyspace with its own shards, replication factor and options.

    Examples:
        flotta table create orders --shards 4
    """,
)
Name = Annotated[str, Argument(metavar="NAME", help="Table name: 1 to 200 characters, no slashes.")]
LeaderZone = Annotated[str | None, Option("--leader-zone", metavar="ZONE", help="Keep leaders in this zone.")]
DefaultTtl = Annotated[
    str | None, Option("--default-ttl", metavar="TIME", help="TTL of rows that are written without one, e.g. 90d.")
]


@group.subcommand()
def create(
    name: Name,
    shards: Annotated[int, Option("--shards", min=1, metavar="N", help="Initial number of shards.")] = 1,
    replicas: Annotated[
        int | None,
        Option("--replicas", min=1, metavar="N", help="Replicas per shard. Default: the cluster's, normally 3."),
    ] = None,
    tags: Annotated[bool, Option("--tags", help="Shard by hash tag: the part of a key between { and }.")] = False,
    grow: Annotated[
        bool, Option("--grow", help="Split automatically as it grows. Starts with 3 shards instead of 1.")
    ] = False,
    leader_zone: LeaderZone = None,
    default_ttl: DefaultTtl = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Create a table.

    Waits until the table is ready for use.

    Examples:
        flotta table create orders --shards 4
    """
    options = {"grow": grow, "leader_zone": leader_zone, "default_ttl_ms": _default_ttl(default_ttl)}
    with _calls(gateway, timeout) as calls:
        made = table_admin.create(calls, name, shards, replicas, tags, None, **options)
    print(json.dumps(_facts(made.table) | {"message": made.message}, indent=2) if json_ else printable(made.message))


@group.subcommand("list")
def list_(gateway: Gateway = None, timeout: Timeout = "5s", json_: Json = False) -> None:
    """List the tables that you can read.

    `?` means unknown, and `+` that a count is unfinished.

    Examples:
        flotta table list
    """
    with _calls(gateway, timeout) as calls:
        listed = table_admin.listing(calls, None)
    if has_hidden_tables(listed):
        note_hidden_tables()
    tables = listed.tables
    sizes = read_sizes(find(gateway=gateway), duration_ms(timeout, "--timeout")).tables
    if json_:
        print(json.dumps([_facts(info) | {"size": size_json(sizes.get(info.table_id))} for info in tables], indent=2))
        return
    shown = with_size_columns(table("table", "id", "shards", "replicas"))
    shown.add_column("reclaimable", justify="right", no_wrap=True)
    shown.add_column("options")
    for record in tables:
        size = (*size_cells(sizes.get(record.table_id)), reclaimable_cell(sizes.get(record.table_id)))
        shown.add_row(record.name, record.table_id, str(record.num_shards), _replicas(record), *size, _options(record))
    console().print(shown)


@group.subcommand()
def show(name: Name, gateway: Gateway = None, timeout: Timeout = "5s", json_: Json = False) -> None:
    """Show a table's shards, leaders, replicas and sizes.

    Examples:
        flotta table show orders
    """
    with _calls(gateway, timeout) as calls:
        record = table_admin.described(calls, name, None)
    rows = tuple(shard_row(shard, is_lost=shard.shard_id in record.lost_shards) for shard in record.shards)
    where = find(gateway=gateway)
    timeout_ms = duration_ms(timeout, "--timeout")
    sizes = read_sizes(where, timeout_ms, table_id=record.table_id, with_shards=True)
    if json_:
        placement = [asdict(row) | {"size": size_json(sizes.shards.get(row.shard_id))} for row in rows]
        size = size_json(sizes.tables.get(record.table_id))
        print(json.dumps(_facts(record) | {"size": size, "placement": placement}, indent=2))
    else:
        if options := _options(record):
            print(printable(f"{name}: {options}"))
        console().print(shard_table(rows, sizes.shards))


@group.subcommand("set")
def set_(
    name: Name,
    read_only: Annotated[bool | None, Option("--read-only/--writable", help="Reject or accept writes.")] = None,
    value_bytes_max: Annotated[
        int | None,
        Option("--value-bytes-max", metavar="N", callback=positive_limit, help="Max value size."),
    ] = None,
    no_value_bytes_max: Annotated[
        bool, Option("--no-value-bytes-max", help="Use the nodes' limit for the size of values.")
    ] = False,
    grow: Annotated[bool | None, Option("--grow/--no-grow", help="Split automatically as it grows.")] = None,
    leader_zone: LeaderZone = None,
    no_leader_zone: Annotated[bool, Option("--no-leader-zone", help="Allow leaders in any zone.")] = False,
    default_ttl: DefaultTtl = None,
    no_default_ttl: Annotated[bool, Option("--no-default-ttl", help="Remove the default TTL.")] = False,
    yes: Annotated[
        bool, Option("--yes", "-y", help="Do not ask, even if the table has moved to another cluster.")
    ] = False,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Change the options of a table.

    Waits until the table's live nodes enforce the new options.

    Examples:
        flotta table set orders --read-only
    """
    options = {
        "read_only": read_only,
        "value_bytes_max": 0 if no_value_bytes_max else value_bytes_max,
        "grow": grow,
        "leader_zone": "" if no_leader_zone else leader_zone,
        "default_ttl_ms": 0 if no_default_ttl else _default_ttl(default_ttl),
    }
    if no_default_ttl and default_ttl is not None:
        fail("--default-ttl and --no-default-ttl are mutually exclusive", Exit.USAGE, "use one of them")
    if all(value is None for value in options.values()):
        fail("no change was specified", Exit.USAGE, "`flotta table set --help` lists the options")
    with _calls(gateway, timeout) as calls:
        if read_only is False and not yes:
            _ask_if_moved(table_admin.described(calls, name, None))
        done = table_admin.set_options(calls, name, None, **options)
    print(json.dumps(_facts(done.table) | {"message": done.message}, indent=2) if json_ else printable(done.message))


@group.subcommand("replicas")
@admin_command("10s")
def set_replicas(
    service: Service,
    name: Annotated[str | None, Argument(metavar="[NAME]", help="The table's name.")] = None,
    replicas: Annotated[
        int | None, Argument(metavar="[REPLICAS]", min=1, help="The new number of replicas per shard.")
    ] = None,
    wait: Wait = False,
    all_: Annotated[
        int | None,
        Option("--all", metavar="REPLICAS", min=1, help="Set it for all tables, including queues and locks."),
    ] = None,
) -> None:
    """Change the replication factor of a table, or of all.

    Tables stay online. With too few nodes, the change waits for more. That of one table is an operation: cancelling it
    restores the old value.

    Examples:
        flotta table replicas orders 3 --wait
        flotta table replicas --all 3
    """
    if all_ is not None and name is None:
        _set_all_replicas(service, all_, wait)
    elif all_ is None and name is not None and replicas is not None:
        body = {"replication_factor": replicas}
        report_started(service, service.ask("post", "tables", name, "replication-factor", body=body), wait)
    else:
        fail("give either NAME and REPLICAS, or --all REPLICAS", Exit.USAGE, "see `flotta table replicas --help`")


def _set_all_replicas(service: Service, replicas: int, wait: bool) -> None:
    service.unknown = "it may have been applied, and can safely be retried"
    order = service.ask("post", "replication-factors", body={"replication_factor": replicas})
    service.report(order, order["message"])
    if not wait:
        return
    polls = answers(service, "replication-factors")
    shown = 0
    while left := next(polls)["shards_left"]:
        if left != shown:
            print(f"waiting for {count(left, 'shard')}; `flotta status` shows if nodes are missing", file=sys.stderr)
            shown = left
    if not service.prints_json:
        print(f"every shard has {count(replicas, 'replica')}")


@group.subcommand()
def drop(
    name: Name,
    yes: Annotated[bool, Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
    lost: Annotated[bool, Option("--lost", help="Drop it although shards have permanently lost their quorum.")] = False,
    admin: Admin = None,
    key_file: KeyFile = None,
    dry_run: Annotated[bool, Option("--dry-run", help="Only show what would be deleted.")] = False,
) -> None:
    """Delete a table and all its rows.

    --lost uses the admin service, and can leave transactions with other tables incomplete. It is implied if all
    replicas of the lost shards are on nodes that `flotta drain --remove` is removing. It empties a lost `default`.

    Examples:
        flotta table drop orders
        flotta table drop orders --lost --dry-run
    """
    find(gateway=gateway, admin=admin, sends_token=False)  # a bad address is an error even if it is not needed
    if dry_run:
        if lost:
            message = f"would delete all rows of {name}: {_describe_loss(Service(admin, key_file, timeout), name)}"
        else:
            message = _describe_drop(name, gateway, timeout)
        print(json.dumps({"name": name, "dropped": False, "message": message}) if json_ else printable(message))
        return
    if not yes:
        if not is_terminal():
            fail("cannot confirm without a terminal, so nothing was done", Exit.USAGE, "add --yes to skip the prompt")
        click.confirm(f"This permanently deletes all rows of {printable(name)}. Drop it?", abort=True, err=True)
    if not lost:
        with _calls(gateway, timeout) as calls:
            try:
                table_admin.drop(calls, name, None)
            except PreconditionFailedError:
                lost = _is_decommissioned(table_admin.described(calls, name, None), Service(admin, key_file, timeout))
                if not lost:
                    raise
    if lost:
        _drop_lost(Service(admin, key_file, timeout), name, yes=yes)
    outcome = "empty" if name == DEFAULT_TABLE else "dropped"
    print(json.dumps({"name": name, "dropped": True}) if json_ else f"{printable(name)} is {outcome}")


def _describe_drop(name: str, gateway: str | None, timeout: str) -> str:
    with _calls(gateway, timeout) as calls:
        record = table_admin.described(calls, name, None)
    if record.lost_shards:
        fail(f"shards of {name} have lost their quorum", Exit.CONDITION, "add --lost if that is permanent")
    if name == DEFAULT_TABLE:
        fail(f"the table {name} cannot be dropped", Exit.USAGE, LIST_HINT)
    sizes = read_sizes(find(gateway=gateway), duration_ms(timeout, "--timeout"), table_id=record.table_id)
    rows, size, *_ = size_cells(sizes.tables.get(record.table_id))
    return f"would drop {name} with {count(record.num_shards, 'shard')} (rows: {rows}, size: {size})"


def _describe_loss(service: Service, name: str) -> str:
    message: str = service.ask("post", "tables", name, "drop-lost", body={"dry_run": True})["message"]
    return message


def _is_decommissioned(record: pb.Table, service: Service) -> bool:
    """Whether shards have lost their quorum, and an operator has asked to remove all their nodes."""
    nodes = {node for shard in record.shards if shard.shard_id in record.lost_shards for node in shard.replicas}
    if not nodes or record.name == DEFAULT_TABLE:
        return False
    try:
        running = [op for op in service.api.get("admin", "ops")["operations"] if op["status"] == "RUNNING"]
    except FlottaError:
        return False  # the caller shows the gateway's refusal, which names --lost
    return nodes <= {op["subject"] for op in running if op["operation"] == "decommission"}


def _drop_lost(service: Service, name: str, *, yes: bool) -> None:
    warning = "Its transactions with other tables may be left incomplete; `flotta status` will report them."
    if not yes:
        confirm_by_typing(name, f"{printable(_describe_loss(service, name))}. {warning}")
    loss = service.ask("post", "tables", name, "drop-lost", body={"confirm": name})["message"]
    if yes:
        print(f"{printable(loss)}. {warning}", file=sys.stderr)


def _ask_if_moved(record: pb.Table) -> None:
    """End the command unless the table is still the one to write to, or the user knows better."""
    if not record.options.moved_to:
        return
    text = (
        f"{printable(record.name)} has moved to cluster {record.options.moved_to}, and the two tables cannot be merged"
    )
    if not is_terminal():
        fail(
            f"{text}, so nothing was done",
            Exit.USAGE,
            "add --yes if that cluster never took it over or has been abandoned",
        )
    click.confirm(
        f"{text}. Continue only if that cluster never took it over or has been abandoned. Continue?",
        abort=True,
        err=True,
    )


def is_terminal() -> bool:
    """Whether a person can be asked."""
    return sys.stdin is not None and sys.stdin.isatty()


def _calls(gateway: str | None, timeout: str) -> AbstractContextManager[Calls]:
    return gateway_calls(gateway, timeout, f"it may have completed or still be in progress: {LIST_HINT}", LIST_HINT)


def _replicas(record: pb.Table) -> str:
    wanted = str(record.replication_factor)
    return f"{record.replicas} of {wanted}" if 0 < record.replicas < record.replication_factor else wanted


def _options(record: pb.Table) -> str:
    return ", ".join(options_in_words(record.table_id, record.options))


def _default_ttl(text: str | None) -> Duration | None:
    return None if text is None else as_ttl(duration_ms(text, "--default-ttl"))


def _facts(record: pb.Table) -> dict[str, str | int]:
    return asdict(table_admin.info_of(record))


group.subcommand()(undo)
