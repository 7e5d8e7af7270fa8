"""`flotta upgrade`: finishes a held upgrade through the admin service."""

from __future__ import annotations

from flotta_cluster.text_format import name_some

from flotta.command_line.commands.operations import Service, admin_command
from flotta.command_line.help_pages import GroupWithHelp

group = GroupWithHelp(
    help="""Finish a held upgrade.

    After a start with --hold-upgrade, a new release stores only what the previous one can read, so you can go back.

    Examples:
        flotta upgrade finish
    """,
)


@group.subcommand()
@admin_command("30s", "`flotta status` shows the release of each process")
def finish(service: Service) -> None:
    """End the hold, and turn on the new features.

    Run this once, when all machines run the new release. The cluster then cannot return to the previous one.

    Examples:
        flotta upgrade finish
    """
    service.unknown = "it may be finished: run the command again"
    finished = service.ask("post", "upgrade", "finish")
    done = "nothing to finish" if finished["previous_level"] == finished["level"] else "the upgrade is finished"
    lines = [f"{done}: the cluster uses release level {finished['level']}"]
    if finished["unconfirmed"]:
        lines.append(f"not confirmed by {name_some(finished['unconfirmed'])}, which must run the new release")
    service.report(finished, "; ".join(lines))
