"""`flotta may-restart`: reports whether the cluster keeps serving while a process restarts."""

from __future__ import annotations

import json
import time
from typing import Annotated, Any

import click

from flotta.command_line.commands.operations import Service, admin_command, of_map
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import Exit, duration_ms
from flotta.command_line.tables import coloured, console, joined

POLL_S = 1.0


@admin_command("15s")
def may_restart(
    service: Service,
    name: Annotated[
        str,
        Argument(
            metavar="NAME",
            autocompletion=of_map("nodes"),
            help="Node ID, coordinator ID, gateway address, or machine:NAME for all nodes of a machine.",
        ),
    ],
    wait: Annotated[bool, Option("--wait", "-w", help="Wait until it is safe to restart.")] = False,
    wait_max: Annotated[str, Option("--wait-max", metavar="TIME", help="Maximum time to wait, e.g. 30m.")] = "24h",
) -> None:
    """Check whether a process can be restarted safely.

    Reports whether the cluster will keep serving while the process restarts. It also refuses a process that has
    rejected a replaced certificate, key or token file, or whose machine fails `flotta server check`. With separate
    services, it does not check the config file; the service's --print-config does.

    Exit codes: 0 if it is safe; 1 if it is not safe yet (the reason is printed) or there is no such process; 4 if the
    admin service does not respond, even with --wait. With code 0, a note lists anything that will be unavailable during
    the restart, such as writes to tables with fewer than three replicas, or the only gateway.

    Examples:
        flotta may-restart node-2 --wait
    """
    until_s = time.monotonic() + duration_ms(wait_max, "--wait-max") / 1000
    shown_reason = ""
    while True:
        answer: dict[str, Any] = service.ask("get", "may-restart", name)
        if answer["may_restart"] or not wait or time.monotonic() >= until_s:
            break
        if answer["reasons"][0] != shown_reason and not service.prints_json:
            shown_reason = answer["reasons"][0]
            console().print(joined(coloured("waiting", "yellow"), f": {shown_reason}"), soft_wrap=True)
        time.sleep(POLL_S)
    if service.prints_json:
        print(json.dumps(answer, indent=2))
        raise click.exceptions.Exit(Exit.OK if answer["may_restart"] else Exit.NOT_FOUND)
    out = console()
    for reason in answer["reasons"]:
        out.print(joined(coloured("not now", "yellow"), f": {reason}"), soft_wrap=True)
    if answer["may_restart"]:
        out.print(joined(coloured("yes", "green"), f": {answer['kind']} {answer['name']} may be restarted"))
    for remark in answer["remarks"]:
        out.print(f"note: {remark}", soft_wrap=True)
    raise click.exceptions.Exit(Exit.OK if answer["may_restart"] else Exit.NOT_FOUND)
