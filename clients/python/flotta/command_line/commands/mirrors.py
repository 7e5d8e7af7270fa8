"""`flotta mirror`: lists, promotes, copies and rejoins mirrors, and restores what they have kept."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Annotated, Any

import click
from flotta_cluster.health.kinds import MIRROR_STOPPED
from flotta_cluster.health.mirror_reports import (
    SILENT_MS,
    behind,
    mirror_findings,
    report_of_json,
    silence_of,
    span,
    state_of,
)
from flotta_cluster.text_format import count
from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

from flotta._core.plain_text import printable
from flotta.command_line.commands.operations import Service, admin_command, answers
from flotta.command_line.commands.tables import is_terminal
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.help_pages import GroupWithHelp
from flotta.command_line.support import Exit, confirm_by_typing, explained, fail
from flotta.command_line.tables import PlainConsole, coloured, console, table
from flotta.command_line.times import local_time
from flotta.errors import FlottaError, NotFoundError, PreconditionFailedError

ABOUT = "`flotta mirror` lists the mirrors, `flotta table list` all tables"
ABOUT_KEPT = "`flotta mirror kept` lists the kept tables"
CONTENTS = {
    "dropped": "a table that the source dropped",
    "replaced": "a table that the source replaced",
    "copied": "rows that a new copy replaced",
}
LOST = "changes that have not reached this cluster are lost"
CORRECT = (
    "fix that; if the source is permanently lost, rerun the command with --unsafe; to leave the table where it is, "
    "rerun it with --cancel"
)
GONE = (
    "it rejects writes until you rerun the command, with --unsafe to keep its current rows, or with --cancel to "
    "follow the source again"
)
READ_ONLY = "is now an ordinary, read-only table: `flotta table set {} --writable` enables writes"
Mirror = dict[str, Any]
"""A mirror as the admin service describes it."""
DryRun = Annotated[bool, Option("--dry-run", help="Only show what would be done.")]


class _ListsByDefault(GroupWithHelp):
    """A command group that runs `list` by default.

    `flotta mirror` and `flotta mirror --json` stand for `flotta mirror list`.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        begins_with_option = bool(args) and args[0].startswith("-") and args[0] not in ctx.help_option_names
        is_list = (not args or begins_with_option) and not ctx.resilient_parsing  # the shell completes a line
        return super().parse_args(ctx, ["list", *args] if is_list else args)


group = _ListsByDefault(
    help="""Manage tables replicated from another cluster.

    A mirror is a copy of another cluster's table that this cluster keeps up to date. The default command is `list`.

    Examples:
        flotta mirror
    """,
)


@group.subcommand("list")
@admin_command("5s", ABOUT)
def list_(service: Service) -> None:
    """List the mirrors.

    Shows the source of each mirror, its replication lag, and the reason if it has stalled.

    Examples:
        flotta mirror list
    """
    mirrors = service.ask("get", "mirrors")
    if service.prints_json:
        print(json.dumps(mirrors, indent=2))
        return
    if not mirrors:
        _explain_no_mirrors(service)
        return
    shown = table("mirror", "source", "state", "rows copied", "lag")
    for mirror in mirrors:
        state = _state(mirror)
        rows = str(mirror["rows"]) if state == "COPYING" and mirror["rows"] is not None else ""
        shown.add_row(mirror["name"], mirror["source"] or "", coloured(state), rows, _lag(mirror))
    out = console()
    out.print(shown)
    for mirror in mirrors:
        if mirror["promotion"]:
            out.print(f"{mirror['name']} is being promoted: {mirror['promotion']}", soft_wrap=True)
    for finding in mirror_findings(map(report_of_json, mirrors)):
        out.print(coloured("!", "yellow") if finding.is_problem else "note:", finding.text, soft_wrap=True)


def _explain_no_mirrors(service: Service) -> None:
    problems = [finding["text"] for finding in service.findings("") if finding["kind"] == MIRROR_STOPPED]
    if not problems:
        print("there are no mirrors: a gateway with mirror_source creates one for each table that it finds there")
        return
    print("there are no mirrors, because a gateway cannot use its mirror_source:")
    for text in dict.fromkeys(problems):
        console().print(coloured("!", "yellow"), text, soft_wrap=True)


@group.subcommand()
@admin_command("30s", ABOUT)
def promote(
    service: Service,
    names: Annotated[list[str] | None, Argument(metavar="[NAME]...", help="Mirrors to promote.")] = None,
    all_: Annotated[bool, Option("--all", help="Promote all mirrors.")] = False,
    unsafe: Annotated[bool, Option("--unsafe", help=f"Promote without the source: {LOST}.")] = False,
    cancel: Annotated[
        bool, Option("--cancel", help="Cancel a promotion that is waiting for its source, and resume mirroring.")
    ] = False,
    yes: Annotated[bool, Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    dry_run: DryRun = False,
) -> None:
    """Turn mirrors into ordinary, writable tables.

    This cannot be undone. The source stops accepting writes to these tables and the mirrors receive its last changes,
    so nothing is lost. If the source is Armada, first stop the programs that write to it. If the source is gone, add
    --unsafe.

    The command waits until each mirror is promoted or cannot be. It is safe to run again.

    Examples:
        flotta mirror promote orders
        flotta mirror promote --all --unsafe
    """
    if bool(names) == all_:
        fail("name the mirrors, or use --all", Exit.USAGE, ABOUT)
    if unsafe and cancel:
        fail(
            "--unsafe and --cancel are mutually exclusive", Exit.USAGE, "a promotion with --unsafe cannot be cancelled"
        )
    if dry_run and cancel:
        fail("--dry-run and --cancel are mutually exclusive", Exit.USAGE, "`flotta mirror` shows waiting promotions")
    before = _mirrors_by_name(service)
    wanted = list(dict.fromkeys(names or before))
    if dry_run:
        effects = {name: f"would promote {name}; {_behind(mirror)}" for name, mirror in before.items()}
        _print_dry_run(service, wanted, effects, "it is not a mirror")
        return
    if cancel:
        orders = [_request(service, name, "cancel") for name in wanted]
        _print_outcomes(service, orders, "the promotion of {} was not cancelled")
        return
    risky = [before[name] for name in wanted if name in before]
    if unsafe and risky and not yes:
        _confirm_loss(risky)
        before |= _mirrors_by_name(service)  # time has passed
    orders = [_request(service, name, "promote", unsafe=unsafe) for name in wanted]
    accepted = [order["name"] for order in orders if "refused" not in order]
    waiting = {name: before[name] for name in accepted if name in before}
    stuck = _follow(service, waiting, unsafe=unsafe) if waiting else {}
    for order in orders:
        if order["name"] in stuck:
            del order["message"]
            order |= {"refused": f"{stuck[order['name']]}; {GONE}", "code": int(Exit.CONDITION)}
        if order["name"] in waiting:
            order |= _promoted(order, before[order["name"]], unsafe=unsafe)
    _print_outcomes(service, orders)


def _mirrors_by_name(service: Service) -> dict[str, Any]:
    return {mirror["name"]: mirror for mirror in service.ask("get", "mirrors") if mirror["table_id"]}


def _confirm_loss(mirrors: list[Any]) -> None:
    for mirror in mirrors:
        click.echo(f"{printable(mirror['name'])}: {_behind(mirror)}", err=True)
    word = mirrors[0]["name"] if len(mirrors) == 1 else count(len(mirrors), "mirror")
    confirm_by_typing(word, f"This cannot be undone: {LOST}.")


def _promoted(order: Any, before: Any, *, unsafe: bool) -> dict[str, Any]:
    """The fields of a finished promotion. A gateway forgets how far a mirror was behind once it stops following, so
    the lag is that from `before`."""
    name = order["name"]
    state = READ_ONLY.format(name) if order.get("read_only") else "now accepts writes"
    if not unsafe:
        return {"lag_changes": 0, "lag_ms": 0, "message": f"{name} {state}"}
    return {
        "lag_changes": before["lag_changes"],
        "lag_ms": before["lag_ms"],
        "silent_ms": None if before["lag_changes"] is None else silence_of(report_of_json(before)),
        "message": f"{name} {state}; {_behind(before)}",
    }


@group.subcommand()
@admin_command("30s", ABOUT)
def copy(
    service: Service,
    name: Annotated[str, Argument(metavar="NAME", help="The mirror.")],
    yes: Annotated[bool, Option("--yes", "-y", help="Do not ask, even if rows may be lost.")] = False,
) -> None:
    """Copy a mirror from its source again.

    Copies all rows as they are now in the source. Reads continue during the copy. Rows that the source does not have
    are deleted from the mirror, after they are saved: see `flotta mirror kept`.

    Examples:
        flotta mirror copy orders
    """
    known = next(
        (mirror for mirror in service.ask("get", "mirrors") if mirror["name"] == name and mirror["table_id"]), None
    )
    if known is not None and known["problem"] and not yes:
        if not is_terminal():
            text = f"{name} has stalled and may have rows that its source has lost, so nothing was done"
            fail(text, Exit.USAGE, "add --yes to copy it anyway")
        click.echo(printable(_problems([known])[0]), err=True)
        click.confirm("Rows that exist only in this cluster will be removed. Copy it again?", abort=True, err=True)
    done = service.ask("post", "ops", "mirrors", "copy", body={"name": name})
    service.report(done, f"{done['message']}; `flotta mirror` shows the progress")


@group.subcommand()
@admin_command("30s", ABOUT)
def rejoin(
    service: Service,
    names: Annotated[list[str] | None, Argument(metavar="[NAME]...", help="The tables.")] = None,
    all_: Annotated[bool, Option("--all", help="All tables that can rejoin.")] = False,
    yes: Annotated[bool, Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    dry_run: DryRun = False,
) -> None:
    """Turn existing tables into mirrors.

    The source's rows replace the table's rows. Rows that exist only in this cluster are removed, and saved only for a
    while: see `flotta mirror kept`. The tables keep their permissions and options.

    Use it when a lost site comes back, or after the source was restored into a new cluster. After a planned switchover,
    tables rejoin automatically.

    Examples:
        flotta mirror rejoin orders
    """
    if bool(names) == all_:
        fail("name the tables, or use --all", Exit.USAGE, ABOUT)
    mirrors = {mirror["name"]: mirror for mirror in service.ask("get", "mirrors")}
    sources = {name: mirror["rejoin_cluster_id"] for name, mirror in mirrors.items() if mirror.get("rejoin_cluster_id")}
    wanted = list(dict.fromkeys(names or sources))
    if not wanted:
        fail("no table can rejoin", Exit.CONDITION, "`flotta mirror` says why a table is not mirrored")
    effects = {
        name: f"{name}: its rows will be replaced with those of cluster {cluster_id} at {mirrors[name]['source']}"
        for name, cluster_id in sources.items()
    }
    if dry_run:
        _print_dry_run(service, wanted, effects, "it cannot rejoin; see `flotta mirror`")
        return
    risky = [name for name in wanted if name in sources]
    if risky and not yes:
        for name in risky:
            click.echo(printable(effects[name]), err=True)
        word = risky[0] if len(risky) == 1 else count(len(risky), "table")
        confirm_by_typing(word, "This cannot be undone: rows that exist only in this cluster will be lost.")
    # Without a source that the user has seen, the admin service refuses and says why.
    followed = {name: mirror["cluster_id"] or "" for name, mirror in mirrors.items()} | sources
    orders = [_request(service, name, "rejoin", cluster_id=followed.get(name, "")) for name in wanted]
    _print_outcomes(service, orders, "{} has not rejoined")


@group.subcommand()
@admin_command("5s", ABOUT)
def kept(service: Service) -> None:
    """List what mirrors have removed and still keep.

    Each is a read-only table that other lists omit: a table that the source has dropped or replaced, or the rows that
    a new copy has overwritten or deleted. Read it by its name. `flotta table drop` frees its space early.

    Examples:
        flotta mirror kept
    """
    tables = service.ask("get", "mirrors", "kept")
    if service.prints_json:
        print(json.dumps(tables, indent=2))
        return
    if not tables:
        print("mirrors keep nothing at present")
        return
    shown = table("table", "mirror", "contents", "kept since", "until")
    for entry in tables:
        contents = CONTENTS.get(entry["reason"], entry["reason"])
        if entry["reason"] != "copied" and not entry["whole"]:
            contents = f"{contents}, perhaps incomplete"
        shown.add_row(
            entry["name"], entry["mirror"], contents, local_time(entry["since_ms"]), local_time(entry["until_ms"])
        )
    console().print(shown)


@group.subcommand()
@admin_command("30s", ABOUT_KEPT)
def restore(
    service: Service,
    name: Annotated[str, Argument(metavar="NAME", help="The kept table.")],
    new_name: Annotated[
        str | None, Option("--as", metavar="NAME", help="The name that it gets. Default: that of its mirror.")
    ] = None,
) -> None:
    """Turn a kept table into an ordinary table.

    It accepts writes, follows no source, and is not dropped when its retention ends. It keeps its permissions.

    Examples:
        flotta mirror restore orders.kept-10042
        flotta mirror restore orders.kept-10042 --as old-orders
    """
    done = service.ask("post", "ops", "mirrors", "restore", body={"name": name, "new_name": new_name})
    service.report(done, done["message"])


def _print_dry_run(service: Service, names: list[str], effects: dict[str, str], refusal: str) -> None:
    """Print what the command would do to each mirror. `refusal` is the reason for each name that has no effect."""
    refused = {"refused": refusal, "code": int(Exit.CONDITION)}
    outcomes = [
        {"name": name, "message": effects[name]} if name in effects else {"name": name, **refused} for name in names
    ]
    _print_outcomes(service, outcomes, "{} would not change")


def _request(service: Service, name: str, action: str, **options: bool | str) -> dict[str, Any]:
    """The answer, or the reason for a refusal."""
    with explained(service.unreachable, service.unknown, not_found_hint=ABOUT):
        try:
            done = service.api.post("admin", "ops", "mirrors", action, body={"name": name, **options})
            return {"name": name, "message": done["message"], "read_only": done.get("read_only", False)}
        except (NotFoundError, PreconditionFailedError) as error:
            return {"name": name, "refused": str(error), "code": _code(error)}


def _code(error: FlottaError) -> int:
    return int(Exit.NOT_FOUND if isinstance(error, NotFoundError) else Exit.CONDITION)


def _follow(service: Service, waiting: dict[str, Mirror], *, unsafe: bool) -> dict[str, str]:
    """Return once none of them is a mirror any more. Those whose planned promotion cannot end are taken out of
    `waiting`, and returned with the reason. An unsafe promotion is requested because of the problems that are known
    already, so only new ones are printed."""
    err = PlainConsole(stderr=True)
    columns = (SpinnerColumn(), TextColumn("{task.description}", markup=False), TimeElapsedColumn())
    reported = {mirror["problem"] for mirror in waiting.values()} if unsafe else set[str]()
    advice = "" if unsafe else f"; {CORRECT}"
    stuck: dict[str, str] = {}
    try:
        with Progress(*columns, console=err, disable=not err.is_terminal, transient=True) as progress:
            bar = progress.add_task("")
            for mirrors in answers(service, "mirrors"):
                ids = {mirror["table_id"] for mirror in waiting.values()}
                left = [mirror for mirror in mirrors if mirror["table_id"] in ids]
                if not unsafe:
                    stuck |= {mirror["name"]: mirror["problem"] for mirror in left if mirror.get("only_unsafe")}
                    left = [mirror for mirror in left if mirror["name"] not in stuck]
                    for name in stuck.keys() & waiting.keys():
                        del waiting[name]
                if not left:
                    break
                progress.update(bar, description=printable("; ".join(map(_promotion, left[:3]))))
                for text in _problems(mirror for mirror in left if mirror["problem"] not in reported):
                    progress.console.print(f"{text}{advice}", soft_wrap=True)
                reported |= {mirror["problem"] for mirror in left}
    except KeyboardInterrupt:
        fail("the promotion continues", Exit.UNKNOWN, "`flotta mirror` shows the progress; rerun this to wait")
    return stuck


def _problems(mirrors: Iterable[Mirror]) -> list[str]:
    """The reasons why mirrors have stalled."""
    return [finding.text for finding in mirror_findings(map(report_of_json, mirrors))]


def _print_outcomes(service: Service, orders: list[dict[str, Any]], refused: str = "{} was not promoted") -> None:
    """Print the outcome of each request, and exit with the highest of their codes."""
    for order in orders:
        order.pop("read_only", None)
    codes = [outcome.pop("code") for outcome in orders if "refused" in outcome]
    if service.prints_json:
        print(json.dumps(orders, indent=2))
    elif not orders:
        print("there are no mirrors")
    else:
        for order in orders:
            print(printable(order.get("message") or f"{refused.format(order['name'])}: {order['refused']}"))
    if codes:
        raise click.exceptions.Exit(max(codes))


def _state(mirror: Mirror) -> str:
    return state_of(report_of_json(mirror))


def _promotion(mirror: Mirror) -> str:
    return f"{mirror['name']}: {mirror['promotion'] or 'it is being promoted'}"


def _lag(mirror: Mirror) -> str:
    if not mirror["lag_changes"]:
        if (silent_ms := silence_of(report_of_json(mirror))) >= SILENT_MS and not mirror.get("only_unsafe"):
            return f"unknown, silent for {span(silent_ms)}"
        return "nothing" if _state(mirror) == "FOLLOWING" and mirror["lag_changes"] == 0 else ""
    return f"{count(mirror['lag_changes'], 'change')}, for {span(mirror['lag_ms'] or 0)}"


def _behind(mirror: Mirror) -> str:
    return behind(report_of_json(mirror))
