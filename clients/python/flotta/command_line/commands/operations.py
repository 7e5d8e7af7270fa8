"""Commands that ask the admin service to change the cluster, or to explain it: `why`, `move`, `transfer`, `drain`,
`rebalance`, `reshard`, `compact`, `ops`."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Iterator
from inspect import signature
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click
from flotta_cluster.backoff import poll_pauses_s

from flotta._core.plain_text import printable
from flotta.command_line.admin_api import AdminApi
from flotta.command_line.commands.rows.keys import Json, Timeout, with_parameters
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import (
    NOT_FOUND_HINT,
    Exit,
    complete_from_map,
    duration_ms,
    explained,
    fail,
    find,
    start_hint,
)
from flotta.command_line.tables import PlainConsole, coloured, console, joined, table
from flotta.command_line.times import local_time
from flotta.errors import FlottaError, RateLimitedError, UnavailableError

if TYPE_CHECKING:
    from rich.progress import Progress

POLL_S = 0.5
SILENCE_S = 30.0  # how long the admin service may be silent during `--wait`
DECISIONS = 10
SHARD = re.compile(r"shard-|[tg]\d+-\d+$")
"""Ids of shards: `shard-3` in the table `default`, `t10012-3` in another table, `g10012-3` in a table with tags."""

Admin = Annotated[
    str | None, Option("--admin", "-a", metavar="URL", help="Admin service URL. Environment: FLOTTA_ADMIN.")
]
KeyFile = Annotated[
    Path | None,
    Option(
        "--admin-key-file",
        metavar="FILE",
        help="File with the admin key. Environment: FLOTTA_ADMIN_API_KEY, FLOTTA_ADMIN_API_KEY_FILE.",
    ),
]
Wait = Annotated[bool, Option("--wait", "-w", help="Show progress until the operation finishes.")]


def of_map(kind: str) -> Any:
    return lambda incomplete: complete_from_map(kind, incomplete)


ShardId = Annotated[str, Argument(metavar="SHARD", autocompletion=of_map("shards"), help="Shard ID, e.g. shard-7.")]
NodeId = Annotated[str, Argument(metavar="NODE", autocompletion=of_map("nodes"), help="Node ID, e.g. node-2.")]


class Service:
    """The admin service that the flags name. Errors end the command with an explanation. `about` says where to look if
    something is missing, or exists already."""

    def __init__(
        self, admin: str | None, key_file: Path | None, timeout: str, about: str = "", *, prints_json: bool = False
    ) -> None:
        self.prints_json = prints_json
        where = find(admin=admin, admin_key_file=key_file)
        self.where = where
        self.url = where.admin
        named = f"an admin service with --admin (this address is from {where.admin_from})"
        self.unreachable = start_hint(where.admin_from, named)
        self.unknown = "it may have started: check `flotta ops` before retrying"
        self.about = about or NOT_FOUND_HINT
        self.not_now = about or "nothing was done; `flotta why SHARD|NODE` and `flotta ops` show what is blocking it"
        with explained(self.unreachable):
            timeout_ms = duration_ms(timeout, "--timeout")
            self.api = AdminApi(
                where.admin,
                where.admin_key,
                timeout_ms,
                where.tls,
                where.admin_token,
                allow_plaintext=where.allow_plaintext,
            )

    def ask(self, method: str, *path: str, **how: Any) -> Any:
        """The answer. An error ends the command."""
        with explained(self.unreachable, self.unknown, self.not_now, self.about):
            try:
                return getattr(self.api, method)("admin", *path, **how)
            except UnavailableError as error:
                if self.api.answered:
                    fail(
                        str(error),
                        Exit.UNAVAILABLE,
                        "the admin service is running; see `flotta status`, then try again",
                    )
                raise

    def report(self, answer: Any, text: str) -> None:
        """Print the answer with --json, and otherwise the text."""
        print(json.dumps(answer, indent=2) if self.prints_json else printable(text))

    def findings(self, about: str) -> list[Any]:
        """Problems and remarks about a node or a shard; all of them if `about` is empty."""
        findings: list[Any] = self.ask("get", "cluster", "findings", about=about)["findings"]
        return findings


def admin_command(timeout: str, about: str = "") -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Gives a command the options that all commands for the admin service have. It gets them as its `service`.
    `timeout` is the default of --timeout."""

    def decorated(command: Callable[..., None]) -> Callable[..., None]:
        def run(
            admin: Admin = None, key_file: KeyFile = None, timeout: Timeout = timeout, json_: Json = False, **own: Any
        ) -> None:
            command(Service(admin, key_file, timeout, about, prints_json=json_), **own)

        _, *own = signature(command, eval_str=True).parameters.values()
        *shared, _ = signature(run, eval_str=True).parameters.values()
        return with_parameters(run, command, [*own, *shared])

    return decorated


@admin_command("5s")
def why(
    service: Service,
    subject: Annotated[str, Argument(metavar="SHARD|NODE", autocompletion=of_map("both"), help="A shard or a node.")],
) -> None:
    """Explain the state of a shard or node.

    Shows the reasons for the current state, what will happen next, and recent decisions.

    Examples:
        flotta why shard-7
        flotta why node-2
    """
    is_shard = SHARD.match(subject) is not None
    answer = service.ask("get", "shards", subject, "explain") if is_shard else service.ask("get", "nodes", subject)
    decisions = service.ask("get", "decisions", subject=subject, limit=DECISIONS)["decisions"]
    findings = service.findings(subject)
    if service.prints_json:
        print(json.dumps(answer | {"decisions": decisions, "findings": findings}, indent=2))
        return
    out = console()
    if is_shard:
        out.print(joined(f"{subject} is ", coloured(answer["health"])))
        for title, sentences in (("now", answer["now"]), ("next", answer["next"])):
            for sentence in sentences:
                out.print(f"{title}: {sentence}", soft_wrap=True)
    else:
        out.print(joined(f"{subject} is ", coloured(answer["status"]), f" at {answer['address']}"))
    shown = table("when", "map", "kind", "reason", "by")
    for decision in decisions:
        when = local_time(decision["time_ms"])
        shown.add_row(when, str(decision["map_version"]), decision["kind"], decision["reason"], decision.get("by", ""))
    if decisions:
        out.print(shown)
    for finding in findings:
        out.print(coloured("!", "yellow") if finding["is_problem"] else "note:", finding["text"], soft_wrap=True)


@admin_command("10s")
def move(
    service: Service,
    shard: ShardId,
    from_node: Annotated[
        str, Argument(metavar="FROM", autocompletion=of_map("nodes"), help="Node that has the replica.")
    ],
    to_node: Annotated[str, Argument(metavar="TO", autocompletion=of_map("nodes"), help="Node to move it to.")],
    wait: Wait = False,
) -> None:
    """Move a shard's replica to another node.

    The replica usually stays there until the next rebalance.

    Examples:
        flotta move shard-7 node-1 node-4 --wait
    """
    body = {"from_node_id": from_node, "to_node_id": to_node}
    report_started(service, service.ask("post", "shards", shard, "move", body=body), wait)


@admin_command("10s")
def transfer(service: Service, shard: ShardId, node: NodeId) -> None:
    """Transfer a shard's leadership to another node.

    The node must have a replica that can take over soon.

    Examples:
        flotta transfer shard-7 node-2
    """
    answer = service.ask("post", "shards", shard, "leader", text=node)
    service.report(answer, f"transferring {shard} to {node}; current leader: {answer['leader'] or 'none'}")


@admin_command("10s")
def drain(
    service: Service,
    node: NodeId,
    cancel: Annotated[bool, Option("--cancel", help="Cancel the drain, so the node gets replicas again.")] = False,
    remove: Annotated[bool, Option("--remove", help="Permanently remove the node afterwards.")] = False,
    yes: Annotated[bool, Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    wait: Wait = False,
) -> None:
    """Move all replicas off a node.

    Leaderships move too. The node keeps serving until its last replica has moved.

    Examples:
        flotta drain node-2 --wait
        flotta drain node-2 --remove --wait
    """
    if cancel and (remove or wait):
        fail("--cancel stops a drain immediately", Exit.USAGE, "omit --remove and --wait")
    if remove and not yes:
        click.confirm(f"{node} can never rejoin with this name or data. Remove it?", abort=True, err=True)
    if cancel:
        answer = service.ask("delete", "nodes", node, "drain")
    else:
        answer = service.ask("post", "nodes", node, "decommission" if remove else "drain")
    report_started(service, answer, wait)


@admin_command("10s")
def rebalance(service: Service, wait: Wait = False) -> None:
    """Spread replicas and leaders evenly across nodes.

    This includes shards that were moved manually.

    Examples:
        flotta rebalance --wait
    """
    report_started(service, service.ask("post", "cluster", "rebalance"), wait)


@admin_command("10s")
def reshard(
    service: Service,
    shards: Annotated[int, Argument(metavar="SHARDS", min=1, help="The new number of shards.")],
    name: Annotated[str, Option("--table", metavar="NAME", help="Table to reshard.")] = "default",
    wait: Wait = False,
) -> None:
    """Change the number of shards in a table.

    The table stays online. Its shards are split, merged, or first split and then merged.

    Examples:
        flotta reshard 16 --table orders --wait
    """
    report_started(service, service.ask("post", "tables", name, "shards", body={"num_shards": shards}), wait)


@admin_command("10s")
def compact(
    service: Service,
    shards: Annotated[
        list[str] | None,
        Argument(metavar="[SHARD]...", autocompletion=of_map("shards"), help="Only these shards. Default: all."),
    ] = None,
    nodes: Annotated[
        list[str] | None,
        Option(
            "--node",
            metavar="NODE",
            autocompletion=of_map("nodes"),
            help="Only replicas on this node; may be repeated.",
        ),
    ] = None,
    wait: Wait = False,
) -> None:
    """Reclaim disk space.

    Nodes rewrite the files of their replicas without deleted, expired and overwritten rows.

    Examples:
        flotta compact --wait
        flotta compact shard-7 --node node-2
    """
    service.ask("post", "ops", "compact", body={"target_shards": shards or [], "target_nodes": nodes or []})
    number = service.api.begun
    operation = service.ask("get", "ops", str(number)) if number is not None else None
    message = "compacting replicas, one at a time on each node" if operation else "there are no replicas to compact"
    report_started(service, {"message": message, "operation": operation}, wait)


@admin_command("5s")
def ops(
    service: Service,
    number: Annotated[int | None, Argument(metavar="[NUMBER]", min=1, help="Only this operation.")] = None,
    cancel: Annotated[bool, Option("--cancel", help="Cancel the operation.")] = False,
    wait: Wait = False,
) -> None:
    """List, follow or cancel long-running operations.

    Examples:
        flotta ops
        flotta ops 12 --wait
        flotta ops 12 --cancel
    """
    if number is None and (cancel or wait):
        fail("--cancel and --wait need an operation number", Exit.USAGE, "`flotta ops` lists them")
    if cancel and wait:
        fail("--cancel stops the operation, so there is nothing to --wait for", Exit.USAGE, "omit --wait")
    if number is not None and cancel:
        report_started(service, service.ask("post", "ops", str(number), "cancel"), wait=False)
        return
    if number is not None and wait:
        _end(service, number)
    operations = service.ask("get", "ops")["operations"] if number is None else [service.ask("get", "ops", str(number))]
    if service.prints_json:
        print(json.dumps(operations if number is None else operations[0], indent=2))
        return
    shown = table("number", "what", "status", "done", "text", "by")
    for operation in operations:
        done = f"{operation['steps_done']}/{operation['steps_total']}"
        text = operation["outcome"] or operation["text"]
        by = operation["by"]
        shown.add_row(str(operation["id"]), operation["operation"], coloured(operation["status"]), done, text, by)
    out = console()
    out.print(shown)
    for operation in operations:
        if progress := operation.get("progress"):
            out.print(f"operation {operation['id']}: {progress}", soft_wrap=True)
        if reason := operation.get("waits_for"):
            out.print(coloured("!", "yellow"), _waiting(operation["id"], reason), soft_wrap=True)


def _waiting(number: int, reason: str) -> str:
    return f"operation {number} is blocked: {reason}"


def report_started(service: Service, answer: Any, wait: bool) -> None:
    """Print what a request has started. With `wait`, follow the operation until it finishes, and exit with its
    outcome."""
    operation = answer["operation"]
    if wait and operation is not None:
        if not service.prints_json:
            print(printable(answer["message"]))
        _end(service, operation["id"])
    service.report(answer, answer["message"])
    if operation is not None and operation["status"] == "RUNNING" and not service.prints_json:
        number = operation["id"]
        print(f"operation {number}: follow it with `flotta ops {number} --wait`{_how_to_cancel(operation)}")


def _how_to_cancel(operation: Any) -> str:
    """The end of a sentence about a running operation."""
    cancel = f"`flotta ops {operation['id']} --cancel`"
    if operation["operation"] == "recover":
        return "; it cannot be cancelled"
    if operation["operation"] == "shard-count":
        return f"; {cancel} works while a split is being prepared, or a merge has not sealed a source"
    return f", cancel it with {cancel}"


def waited(service: Service, number: int) -> Any:
    """The operation once it has ended. Meanwhile a terminal shows its progress."""
    err = PlainConsole(stderr=True)
    from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn  # slow, and only for --wait

    count = TextColumn("{task.completed:.0f}/{task.total:.0f}")
    columns = (TextColumn("{task.description}", markup=False), BarColumn(), count, TimeElapsedColumn())
    seen: dict[str, Any] = {}  # the last state of the operation; empty before the first answer
    try:
        with Progress(*columns, console=err, disable=not err.is_terminal, transient=True) as progress:
            return _followed(service, number, progress, seen)
    except KeyboardInterrupt:
        end = _how_to_cancel(seen) if seen else ""
        fail(f"operation {number} is still running", Exit.UNKNOWN, f"follow it with `flotta ops {number} --wait`{end}")


def _followed(service: Service, number: int, progress: Progress, seen: dict[str, Any]) -> Any:
    bar = progress.add_task(f"operation {number}", total=1)
    for operation in answers(service, "ops", str(number)):
        if operation["status"] != "RUNNING":
            return operation
        reason = operation.get("waits_for")
        if reason and reason != seen.get("waits_for"):
            progress.console.print(_waiting(number, reason), soft_wrap=True)
        seen.update(operation)
        text = printable(operation.get("progress") or operation["text"])
        total = operation["steps_total"]
        progress.update(bar, description=text, total=total, completed=operation["steps_done"])
    return None


def answers(service: Service, *path: str) -> Iterator[Any]:
    """Ask the admin service again and again. Once it takes no request for longer than `SILENCE_S`, its error ends the
    command. Any other error does so at once."""
    heard_s = time.monotonic()
    pauses_s = poll_pauses_s(POLL_S)
    while True:
        try:
            answer = service.api.get("admin", *path)
        except FlottaError as error:
            passes = isinstance(error, UnavailableError | RateLimitedError)
            if passes and time.monotonic() - heard_s <= SILENCE_S:
                time.sleep(POLL_S)
                continue
            with explained(service.unreachable, service.unknown, service.not_now, service.about, in_parts=True):
                raise
        heard_s = time.monotonic()
        yield answer
        time.sleep(next(pauses_s))


def _end(service: Service, number: int) -> None:
    """Follow an operation to its end, and end the command with its outcome."""
    operation = waited(service, number)
    text = operation["outcome"] or operation["text"]
    service.report(operation, f"operation {operation['id']} is {operation['status']}: {text}")
    codes = {"DONE": Exit.OK, "CANCELLED": Exit.CONDITION, "RUNNING": Exit.UNKNOWN}
    raise click.exceptions.Exit(codes.get(operation["status"], Exit.FAILED))
