"""`flotta server list` and `flotta server retire`, through the admin service."""

from __future__ import annotations

import json
import sys
from typing import Annotated, Any

from flotta._core.plain_text import printable
from flotta.command_line.commands.operations import Service, Wait, admin_command, answers
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import Exit, fail
from flotta.command_line.tables import console, table

ABOUT = "`flotta server list` shows the machines"
Machine = dict[str, Any]
"""A machine as the admin service describes it."""


@admin_command("10s", "see `flotta status`")
def list_(service: Service) -> None:
    """List the machines of the cluster.

    Only --json includes retired machines.

    Examples:
        flotta server list
    """
    listed = service.ask("get", "machines")
    if service.prints_json:
        print(json.dumps(listed, indent=2))
        return
    shown = table("machine", "host", "state", "alive", "coordinator", "replicas")
    for machine in listed["machines"]:
        if machine["state"] != "RETIRED":
            flags = ("yes" if machine[field] else "no" for field in ("alive", "coordinator"))
            shown.add_row(machine["name"], machine["host"], machine["state"], *flags, str(machine["replicas"]))
    console().print(shown)
    for machine in listed["machines"]:
        if machine["state"] == "RETIRING":
            print(printable(_describe_retirement(machine)))


@admin_command("10s", ABOUT)
def retire(
    service: Service,
    name: Annotated[str, Argument(metavar="MACHINE", help="The machine's name, host or node ID.")],
    wait: Wait = False,
    shrink: Annotated[
        bool, Option("--shrink", help="It gets no replacement. Reduces five coordinators to three if needed.")
    ] = False,
) -> None:
    """Permanently remove a machine, running or lost.

    Other machines take over its replicas and its coordinator, and it then stops. If fewer than three would remain, a
    running machine is refused, and a lost one waits for its replacement. Its certificates and secrets stay valid.

    Examples:
        flotta server retire db1 --wait
        flotta server retire db5 --shrink --wait
    """
    service.unknown = "it may have started, and can safely be retried"
    if shrink:
        service.not_now = "nothing was changed"
    machine = service.ask("post", "machines", name, "shrink" if shrink else "retire")
    if wait:
        machine = _wait_until_retired(service, machine)
    service.report(machine, _describe_retirement(machine))


def _wait_until_retired(service: Service, machine: Machine) -> Machine:
    name = machine["name"]
    polls = answers(service, "machines")
    reason = ""
    while machine["state"] == "RETIRING":
        if machine["waiting_for"] != reason:
            reason = machine["waiting_for"]
            print(printable(f"waiting: {reason}"), file=sys.stderr)
        machine = next(listed for listed in next(polls)["machines"] if listed["name"] == name)
    if machine["state"] != "RETIRED":
        fail(f"the retirement of {name} was cancelled or has failed", Exit.CONDITION, "see `flotta ops`")
    return machine


def _describe_retirement(machine: Machine) -> str:
    if machine["state"] == "RETIRED":
        return f"{machine['name']} is retired"
    return f"{machine['name']} is being retired: {machine['waiting_for']}"
