"""`flotta coordinator`: lists, adds and removes coordinators through the admin service."""

from __future__ import annotations

import json
import sys
from typing import Annotated, Any

from flotta._core.plain_text import printable
from flotta.command_line.commands.operations import Service, Wait, admin_command, answers
from flotta.command_line.declarations import Option
from flotta.command_line.help_pages import GroupWithHelp
from flotta.command_line.support import Exit, fail
from flotta.command_line.tables import console, table

ABOUT = "`flotta coordinator list` shows the coordinators, and the change in progress"
Roster = dict[str, Any]
"""The roster as the admin service describes it."""

group = GroupWithHelp(
    help="""Add and remove coordinators.

    A cluster has 1, 3 or 5 coordinators, and keeps serving while they change.

    Examples:
        flotta coordinator list
    """,
)


@group.subcommand("list")
@admin_command("10s", ABOUT)
def list_(service: Service) -> None:
    """List the coordinators, and the change in progress.

    Examples:
        flotta coordinator list
    """
    _show(service, service.ask("get", "coordinators"))


@group.subcommand()
@admin_command("10s", ABOUT)
def change(
    service: Service,
    add: Annotated[
        list[str] | None,
        Option("--add", metavar="NAME=HOST:PORT", help="A new coordinator, or a member's new address; repeatable."),
    ] = None,
    remove: Annotated[
        list[str] | None, Option("--remove", metavar="NAME", help="A coordinator, running or lost; repeatable.")
    ] = None,
    wait: Wait = False,
) -> None:
    """Add and remove coordinators in one step.

    Start the new coordinators first, with empty data directories. The result must have 1, 3 or 5 coordinators, all of
    them running. Removed coordinators exit.

    Examples:
        flotta coordinator change --remove c2 --remove c3
        flotta coordinator change --remove c1 --add c4=db4:9001
    """
    service.unknown = "it may have started: check `flotta coordinator list`"
    roster = service.ask("post", "coordinators", "change", body={"add": _addresses(add or []), "remove": remove or []})
    target = _names(roster, without="LEAVING")
    if not wait or not roster["changing"]:
        _show(service, roster)
        return
    roster = _wait_for_end(service, roster)
    _show(service, roster)
    if _names(roster, without="JOINING") != target:
        fail("the change was cancelled", Exit.CONDITION)


@group.subcommand()
@admin_command("10s", ABOUT)
def cancel(service: Service) -> None:
    """Cancel the change in progress.

    This is possible until the new coordinators vote. They exit, and need empty data directories to be added again.

    Examples:
        flotta coordinator cancel
    """
    service.unknown = "it may be cancelled: check `flotta coordinator list`"
    _show(service, service.ask("post", "coordinators", "cancel"))


def _addresses(pairs: list[str]) -> dict[str, str]:
    addresses = {}
    for pair in pairs:
        name, equals, address = pair.partition("=")
        if not equals:
            fail(f"--add must be NAME=HOST:PORT, not {pair!r}", Exit.USAGE)
        if name in addresses:
            fail(f"--add names {name} twice", Exit.USAGE)
        addresses[name] = address
    return addresses


def _names(roster: Roster, *, without: str) -> set[str]:
    return {member["node_id"] for member in roster["coordinators"] if member["state"] != without}


def _wait_for_end(service: Service, begun: Roster) -> Roster:
    polls = answers(service, "coordinators")
    roster = begun
    reason = ""
    while roster["version"] == begun["version"]:
        if roster["waiting_for"] not in ("", reason):
            reason = roster["waiting_for"]
            print(printable(f"waiting: {reason}"), file=sys.stderr)
        roster = next(polls)
    return roster


def _show(service: Service, roster: Roster) -> None:
    if service.prints_json:
        print(json.dumps(roster, indent=2))
        return
    shown = table("coordinator", "address", "state", "votes")
    for member in roster["coordinators"]:
        shown.add_row(member["node_id"], member["address"], member["state"], "yes" if member["votes"] else "no")
    console().print(shown)
    if roster["changing"]:
        print(printable(f"a change is in progress: {roster['waiting_for'] or 'it is taking its next step'}"))
