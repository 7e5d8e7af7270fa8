"""`flotta recover coordinators`: one coordinator continues alone after the quorum was permanently lost; or a single
lost coordinator is replaced."""

from __future__ import annotations

import json
from typing import Any

import click

from flotta._core.plain_text import printable
from flotta.command_line.commands.operations import Service
from flotta.command_line.support import Exit, confirm_by_typing
from flotta.command_line.tables import console, table

WHY = "cluster changes that only the lost coordinators had are permanently lost, even acknowledged ones"


def recover_coordinators(service: Service, gone: list[str], *, meant: bool, yes: bool) -> None:
    """Show the state of each coordinator and which one would continue. With `meant`, let that one continue."""
    answer = service.ask("post", "coordinators", "recover", body={"gone": gone, "dry_run": True})
    if not service.prints_json:
        _show(answer, f"latest known map version: {answer['seen_map_version']}", "would continue")
    if meant and not answer["refused"]:
        survivor = answer["node_id"]
        if not yes:
            confirm_by_typing(survivor, f"This cannot be undone: {WHY}.")
        answer = service.ask("post", "coordinators", "recover", body={"gone": gone, "confirm": survivor})
        if not service.prints_json:
            print(printable(f"done: {answer['message']}; the map is at version {answer['map_version']}"))
            others = [
                coordinator["node_id"] for coordinator in answer["coordinators"] if coordinator["node_id"] != survivor
            ]
            print(f"now start {', '.join(others)} with empty data directories, or run {survivor} on its own")
    elif not service.prints_json and not answer["refused"]:
        print("nothing was done; add --unsafe to do it: " + WHY)
    _end(service, answer)


def replace_coordinator(service: Service, lost: str, *, meant: bool) -> None:
    """Show the state of each coordinator and whether the lost one can be replaced. With `meant`, replace it."""
    answer = service.ask("post", "coordinators", "replace", body={"node_id": lost, "dry_run": True})
    if not service.prints_json:
        _show(answer, f"voters: {', '.join(answer['voters'])}", "what would happen")
    if meant and not answer["refused"]:
        answer = service.ask("post", "coordinators", "replace", body={"node_id": lost})
        if not service.prints_json:
            print(printable(f"done: {answer['message']}"))
    elif not service.prints_json and not answer["refused"]:
        print(f"nothing was done; add --yes to do it: the old data directory of {lost} will then be rejected")
    _end(service, answer)


def _show(answer: dict[str, Any], remark: str, verdict: str) -> None:
    shown = table("coordinator", "state", "log ends at", "in term", "applied", "map", "known leader")
    for coordinator in answer["coordinators"]:
        numbers = [str(coordinator[name]) for name in ("last_index", "last_term", "applied_index", "map_version")]
        if coordinator["state"] != "ANSWERS":
            numbers = [""] * len(numbers)
        shown.add_row(coordinator["node_id"], coordinator["state"], *numbers, coordinator["leader_id"] or "")
    out = console()
    out.print(shown)
    out.print(remark)
    text = f"refused: {answer['refused']}" if answer["refused"] else f"{verdict}: {answer['message']}"
    out.print(text, soft_wrap=True)


def _end(service: Service, answer: dict[str, Any]) -> None:
    if service.prints_json:
        print(json.dumps(answer, indent=2))
    if answer["refused"]:
        raise click.exceptions.Exit(Exit.CONDITION)
