"""`flotta console`: prints an address that opens the console in a browser, without a key."""

from __future__ import annotations

import json
import sys
from typing import Annotated

from flotta.command_line.commands.operations import Service, admin_command
from flotta.command_line.declarations import Option
from flotta.command_line.support import Exit, explained, fail


@admin_command("5s")
def console(
    service: Service,
    open_: Annotated[bool, Option("--open", help="Also open the link in a browser.")] = False,
) -> None:
    """Print a sign-in link for the web console.

    The link works once and expires after a minute. It needs the admin key, or `admin` on the cluster.

    Examples:
        flotta console --open
    """
    with explained(service.unreachable, "nothing was changed; try again"):
        made = service.api.post("admin", "console", "codes")
    address = f"{service.url}/{made['path']}"
    print(json.dumps({"address": address}) if service.prints_json else address)
    if open_:
        sys.stdout.flush()
        import webbrowser

        if not webbrowser.open(address):
            fail("no browser was found on this machine", Exit.FAILED, "open the link manually")
