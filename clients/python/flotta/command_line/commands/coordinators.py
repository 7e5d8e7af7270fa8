"""`flotta recover coordinators`: one coordinator continues alone after the quorum was permanently lost; or a single
lost coordinator is replaced."""

from __future__ import annotations

import json
from typing import Any

import typer

from flotta._core.plain_text import printable
from flotta.command_line.commands.operations import Service
from flotta.command_line.support import Exit, confirm_by_typing
from flotta.command_line.tables import console, table

WHY = "cluster changes that only the lost coordinators had are permanently lost, even acknowledged ones"


def recover_coordinators(service: Service, gone: list[str], *, meant: bool, yes: bool) -> None:
    """Show the state of each coordinator and which one would continue. With `meant`, let that one continue."""
    found = service.ask("post", "coordinators", "recover", body={"gone": gone, "dry_run": True})
    if not service.prints_json:
        _show(found, f"latest known map version: {found['seen_map_version']}", "would continue")
    if meant and not found["refused"]:
        survivor = found["node_id"]
        if not yes:
            confirm_by_typing(survivor, f"This cannot be undone: {WHY}.")
        found = service.ask("post", "coordinators", "recover", body={"gone": gone, "confirm": survivor})
        if not service.prints_json:
            print(printable(f"done: {found['message']}; the map is at version {found['map_version']}"))
            others = [one["node_id"] for one in found["coordinators"] if one["node_id"] != survivor]
            print(f"now start {', '.join(others)} with empty data directories, or run {survivor} on its own")
    elif not service.prints_json and not found["refused"]:
        print("nothing was done; add --unsafe to do it: " + WHY)
    _end(service, found)


def replace_coordinator(service: Service, lost: str, *, meant: bool) -> None:
    """Show the state of each coordinator and whether the lost one can be replaced. With `meant`, replace it."""
    found = service.ask("post", "coordinators", "replace", body={"node_id": lost, "dry_run": True})
    if not service.prints_json:
        _show(found, f"voters: {', '.join(found['voters'])}", "what would happen")
    if meant and not found["refused"]:
        found = service.ask("post", "coordinators", "replace", body={"node_id": lost})
        if not service.prints_json:
            print(printable(f"done: {found['message']}"))
    elif not service.prints_json and not found["refused"]:
        print(f"nothing was done; add --yes to do it: the old data directory of {lost} will then be rejected")
    _end(service, found)


def _show(found: dict[str, Any], remark: str, verdict: str) -> None:
    shown = table("coordinator", "state", "log ends at", "in term", "applied", "map", "known leader")
    for one in found["coordinators"]:
        numbers = [str(one[name]) for name in ("last_index", "last_term", "applied_index", "map_version")]
        if one["state"] != "ANSWERS":
            numbers = [""] * len(numbers)
        shown.add_row(one["node_id"], one["state"], *numbers, one["leader_id"] or "")
    out = console()
    out.print(shown)
    out.print(remark)
    text = f"refused: {found['refused']}" if found["refused"] else f"{verdict}: {found['message']}"
    out.print(text, soft_wrap=True)


def _end(service: Service, found: dict[str, Any]) -> None:
    if service.prints_json:
        print(json.dumps(found, indent=2))
    if found["refused"]:
        raise typer.Exit(Exit.CONDITION)
