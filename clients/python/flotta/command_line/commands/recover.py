"""`flotta recover --unsafe`: shards that lost their quorum for good continue from what is left of them.

`coordinators.py` does the same for the coordinators.
"""

from __future__ import annotations

import json
from typing import Annotated, Any

import typer
from typer import Argument, Option

from flotta._core.plain_text import printable
from flotta.command_line.commands.coordinators import recover_coordinators, replace_coordinator
from flotta.command_line.commands.operations import Service, Wait, admin_command, of_map, waited
from flotta.command_line.support import Exit, confirm_by_typing, explained, fail
from flotta.command_line.tables import coloured, console, table
from flotta.errors import PreconditionFailedError

COORDINATORS = "coordinators"  # given instead of a shard
WHY = "writes that only the lost replicas had are gone for ever, acknowledged ones included"


@admin_command("15s")
def recover(
    service: Service,
    shards: Annotated[
        list[str] | None,
        Argument(
            metavar="[SHARD]…", autocompletion=of_map("shards"), help="Such as shard-7; or the word coordinators."
        ),
    ] = None,
    unsafe: Annotated[bool, Option("--unsafe", help=f"Needed: {WHY}.")] = False,
    node: Annotated[
        list[str] | None,
        Option(
            "--node",
            metavar="NODE",
            autocompletion=of_map("nodes"),
            help="A node that is lost for good: recovers every shard that lost its quorum with it. May be repeated.",
        ),
    ] = None,
    gone: Annotated[
        list[str] | None,
        Option("--gone", metavar="COORDINATOR", help="A coordinator that is lost for good; may be repeated."),
    ] = None,
    replace: Annotated[
        str | None,
        Option(
            "--replace",
            metavar="COORDINATOR",
            help="A single coordinator that is lost for good, while the others have a quorum. No data is lost.",
        ),
    ] = None,
    dry_run: Annotated[bool, Option("--dry-run", help="Only say what would be done.")] = False,
    yes: Annotated[bool, Option("--yes", "-y", help="Do not ask.")] = False,
    wait: Wait = False,
) -> None:
    """Let shards that lost their quorum for good continue from one surviving replica each. Writes that only the lost
    replicas had are lost. Refused while a quorum is ALIVE, SUSPECT, or DEAD for less than `recover_after_ms` (1
    minute). Replicas on nodes that are DEAD for longer are given up, even if the nodes are only switched off: start
    them first.

    `recover coordinators` does the same for the coordinators; without --unsafe it changes nothing. `recover
    coordinators --replace NAME` replaces a single lost one; without --yes it changes nothing.
    """
    if shards and COORDINATORS in shards:
        if shards != [COORDINATORS] or node:
            fail("the coordinators are recovered by themselves", Exit.USAGE, "leave out the shards and --node")
        if replace:
            if gone or unsafe:
                fail("--replace loses nothing, and is for one", Exit.USAGE, "leave out --gone and --unsafe")
            replace_coordinator(service, replace, meant=yes and not dry_run)
            return
        meant = unsafe and not dry_run
        recover_coordinators(service, gone or [], meant=meant, yes=yes)
        return
    if gone or replace:
        fail(
            "--gone and --replace name lost coordinators",
            Exit.USAGE,
            "`flotta recover coordinators` takes them; nodes are --node",
        )
    if not unsafe and not dry_run:
        fail(f"this needs --unsafe: {WHY}", Exit.USAGE, "bring the nodes back if you can; --dry-run says what is lost")
    if not shards and not node:
        fail("name the shards, or with --node the nodes that are lost", Exit.USAGE, "`flotta status` shows both")
    _recover_shards(service, shards or [], node or [], dry_run=dry_run, yes=yes, wait=wait)


def _recover_shards(
    service: Service, shards: list[str], nodes: list[str], *, dry_run: bool, yes: bool, wait: bool
) -> None:
    wanted = _wanted(service, shards, nodes)
    answers = [_asked(service, shard, dry_run=True) for shard in wanted]
    found = [answer for answer in answers if "refused" not in answer]
    if not service.prints_json:
        _show(answers)
    if not dry_run and found:
        if not yes:
            word = found[0]["shard_id"] if len(found) == 1 else f"{len(found)} shards"
            confirm_by_typing(word, f"This cannot be undone: {WHY}.")
        done = {one["shard_id"]: _asked(service, one["shard_id"], dry_run=False) for one in found}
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
        if node_id not in {one["node_id"] for one in known}:
            fail(f"no node is registered as {node_id!r}", Exit.NOT_FOUND, "`flotta nodes` lists them")
    shards_now = service.ask("get", "shards", all_tables="true") if nodes else []
    held = [one for one in shards_now if set(one["replicas"]) & set(nodes)]
    for one in held:
        shard = one["shard_id"]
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
    shown = table("shard", "goes on from", "log ends at", "what it means")
    for one in answers:
        if "refused" in one:
            shown.add_row(one["shard_id"], coloured("refused"), "", one["refused"])
        else:
            shown.add_row(one["shard_id"], one["node_id"], str(one["last_index"]), one["message"])
    console().print(shown)


def _end(service: Service, answers: list[dict[str, Any]], dry_run: bool) -> None:
    if service.prints_json:
        print(json.dumps(answers, indent=2))
    elif not dry_run:
        for one in answers:
            operation = one.get("operation")
            if operation is not None:
                text = operation["outcome"] or f"follow it with `flotta ops {operation['id']} --wait`"
                print(printable(f"operation {operation['id']}, {operation['text']}, is {operation['status']}: {text}"))
    if any((one.get("operation") or {}).get("status") == "FAILED" for one in answers):
        raise typer.Exit(Exit.FAILED)
    if any("refused" in one for one in answers):
        raise typer.Exit(Exit.CONDITION)
