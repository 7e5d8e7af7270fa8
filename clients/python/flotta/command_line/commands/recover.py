"""`flotta recover --unsafe`: shards that permanently lost their quorum continue from a surviving replica.

`coordinators.py` does the same for the coordinators.
"""

from __future__ import annotations

import json
from typing import Annotated, Any

import click

from flotta._core.plain_text import printable
from flotta.command_line.commands.coordinators import recover_coordinators, replace_coordinator
from flotta.command_line.commands.operations import Service, Wait, admin_command, of_map, waited
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import Exit, confirm_by_typing, explained, fail
from flotta.command_line.tables import coloured, console, table
from flotta.errors import PreconditionFailedError

COORDINATORS = "coordinators"  # given instead of a shard
WHY = (
    "writes that only the lost replicas had are permanently lost, even acknowledged ones, and transactions across "
    "shards may be left half done"
)


@admin_command("15s")
def recover(
    service: Service,
    shards: Annotated[
        list[str] | None,
        Argument(metavar="[SHARD]...", autocompletion=of_map("shards"), help="Shard IDs, or the word `coordinators`."),
    ] = None,
    unsafe: Annotated[bool, Option("--unsafe", help=f"Accept that {WHY}.")] = False,
    node: Annotated[
        list[str] | None,
        Option(
            "--node",
            metavar="NODE",
            autocompletion=of_map("nodes"),
            help="Recover every shard that lost its quorum with this node. May be repeated.",
        ),
    ] = None,
    gone: Annotated[
        list[str] | None,
        Option("--gone", metavar="COORDINATOR", help="A permanently lost coordinator; may be repeated."),
    ] = None,
    replace: Annotated[
        str | None,
        Option(
            "--replace",
            metavar="COORDINATOR",
            help="Replace one permanently lost coordinator while the others have a quorum. No data is lost.",
        ),
    ] = None,
    dry_run: Annotated[bool, Option("--dry-run", help="Only show what would be done.")] = False,
    yes: Annotated[bool, Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    wait: Wait = False,
) -> None:
    """Recover shards or coordinators that lost quorum.

    Each shard that has permanently lost its quorum continues from one surviving replica. Writes that existed only on
    the lost replicas are lost, which can leave a transaction across shards half done.

    The command is refused while a quorum is ALIVE, SUSPECT, or has been DEAD for less than `recover_after_ms` (1
    minute). Replicas on nodes that have been DEAD for longer are abandoned, even if the nodes are only powered off, so
    start those nodes first.

    `flotta recover coordinators` does the same for the coordinators, and changes nothing without --unsafe. With
    --replace it replaces a single lost coordinator, and changes nothing without --yes.

    Examples:
        flotta recover shard-3 --dry-run
        flotta recover --node node-2 --node node-3 --unsafe
        flotta recover coordinators --replace coordinator-2
    """
    if shards and COORDINATORS in shards:
        if shards != [COORDINATORS] or node:
            fail("the coordinators must be recovered separately", Exit.USAGE, "omit the shards and --node")
        if replace:
            if gone or unsafe:
                fail("--replace replaces one coordinator without data loss", Exit.USAGE, "omit --gone and --unsafe")
            replace_coordinator(service, replace, meant=yes and not dry_run)
            return
        meant = unsafe and not dry_run
        recover_coordinators(service, gone or [], meant=meant, yes=yes)
        return
    if gone or replace:
        fail(
            "--gone and --replace name lost coordinators",
            Exit.USAGE,
            "use them with `flotta recover coordinators`; for storage nodes use --node",
        )
    if not unsafe and not dry_run:
        fail(f"this needs --unsafe: {WHY}", Exit.USAGE, "bring the nodes back if you can; --dry-run shows the loss")
    if not shards and not node:
        fail("specify the shards, or the lost nodes with --node", Exit.USAGE, "`flotta status` shows both")
    _recover_shards(service, shards or [], node or [], dry_run=dry_run, yes=yes, wait=wait)


def _recover_shards(
    service: Service, shards: list[str], nodes: list[str], *, dry_run: bool, yes: bool, wait: bool
) -> None:
    wanted = _wanted(service, shards, nodes)
    answers = [_asked(service, shard, dry_run=True) for shard in wanted]
    recoverable = [answer for answer in answers if "refused" not in answer]
    if not service.prints_json:
        _show(answers)
    if not dry_run and recoverable:
        if not yes:
            word = recoverable[0]["shard_id"] if len(recoverable) == 1 else f"{len(recoverable)} shards"
            confirm_by_typing(word, f"This cannot be undone: {WHY}.")
        done = {plan["shard_id"]: _asked(service, plan["shard_id"], dry_run=False) for plan in recoverable}
        answers = [done.get(answer["shard_id"], answer) for answer in answers]
        if wait:
            for answer in done.values():
                if answer.get("operation") is not None:
                    answer["operation"] = waited(service, answer["operation"]["id"])
    _end(service, answers, dry_run)


def _wanted(service: Service, shards: list[str], nodes: list[str]) -> list[str]:
    """The named shards, and all shards that lost their quorum with one of the nodes."""
    wanted = list(dict.fromkeys(shards))
    known = service.ask("get", "nodes") if nodes else []
    for node_id in nodes:
        if node_id not in {node["node_id"] for node in known}:
            fail(f"no node is registered as {node_id!r}", Exit.NOT_FOUND, "`flotta nodes` lists them")
    shards_now = service.ask("get", "shards", all_tables="true") if nodes else []
    held = [candidate for candidate in shards_now if set(candidate["replicas"]) & set(nodes)]
    for record in held:
        shard = record["shard_id"]
        if shard not in wanted and service.ask("get", "shards", shard, "explain")["health"] == "QUORUM_LOST":
            wanted.append(shard)
    if not wanted:
        fail(f"no shard lost its quorum with {', '.join(nodes)}", Exit.CONDITION, "there is nothing to recover")
    return wanted


def _asked(service: Service, shard: str, *, dry_run: bool) -> dict[str, Any]:
    """The answer, or the reason for a refusal."""
    body = {"dry_run": dry_run, "confirm": shard}
    with explained(service.unreachable, service.unknown):
        try:
            answer: dict[str, Any] = service.api.post("admin", "shards", shard, "recover", body=body)
        except PreconditionFailedError as error:
            answer = {"shard_id": shard, "refused": str(error)}
        return answer


def _show(answers: list[dict[str, Any]]) -> None:
    shown = table("shard", "survivor", "log ends at", "effect")
    for answer in answers:
        if "refused" in answer:
            shown.add_row(answer["shard_id"], coloured("refused"), "", answer["refused"])
        else:
            shown.add_row(answer["shard_id"], answer["node_id"], str(answer["last_index"]), answer["message"])
    console().print(shown)


def _end(service: Service, answers: list[dict[str, Any]], dry_run: bool) -> None:
    if service.prints_json:
        print(json.dumps(answers, indent=2))
    elif not dry_run:
        for result in answers:
            operation = result.get("operation")
            if operation is not None:
                text = operation["outcome"] or f"follow it with `flotta ops {operation['id']} --wait`"
                print(printable(f"operation {operation['id']}, {operation['text']}, is {operation['status']}: {text}"))
    if any((answer.get("operation") or {}).get("status") == "FAILED" for answer in answers):
        raise click.exceptions.Exit(Exit.FAILED)
    if any("refused" in answer for answer in answers):
        raise click.exceptions.Exit(Exit.CONDITION)
