"""`flotta credential`: manages credentials and their rights through the admin service."""

from __future__ import annotations

import json
from typing import Annotated, Any

import typer
from typer import Argument, Option

from flotta._core.plain_text import printable
from flotta.command_line.commands.operations import Service, admin_command
from flotta.command_line.support import Exit, duration_ms, fail
from flotta.command_line.tables import console, table
from flotta.command_line.times import local_time

ANONYMOUS = "anonymous"
ABOUT = "`flotta credential list` shows what there is, `flotta table list` the tables"
AT_FIRST = "admin all tables, read the cluster"
RIGHTS = ("none", "read", "write", "admin")

group = typer.Typer(
    no_args_is_help=True,
    help="Say who may do what. At first, whoever shows no token may do everything with tables. To change that, revoke "
    "the rights of `anonymous`.",
)
Name = Annotated[str, Argument(metavar="NAME", help="The credential; `anonymous` is whoever shows no token.")]
TableName = Annotated[str | None, Option("--table", "-t", metavar="NAME", help="With this table.")]
AllTables = Annotated[bool, Option("--all-tables", help="For all tables, also new ones, without a right of their own.")]
OnCluster = Annotated[bool, Option("--cluster", help="With the cluster: read shows it, admin changes it.")]
Limit = Annotated[int, Option(min=0, metavar="N", help="Requests a second, at each gateway; 0: no limit.")]


@group.command()
@admin_command("30s", ABOUT)
def create(
    service: Service,
    name: Name,
    signed: Annotated[bool, Option("--signed", help="Without a token: signed ones (JWT) name it.")] = False,
) -> None:
    """Create a credential, and print its token. It is never shown again. Requests without a token may do as much as
    before, until you revoke the rights of `anonymous`. Once there is a credential, wrong tokens are refused."""
    _tell_token(service, service.ask("post", "credentials", body={"name": name, "signed": signed}))


@group.command("list")
@admin_command("5s", ABOUT)
def list_(service: Service) -> None:
    """List the credentials and their rights."""
    found = service.ask("get", "credentials")
    if service.prints_json:
        print(json.dumps(found, indent=2))
        return
    shown = table("credential", "tokens", "may")
    if all(one["name"] != ANONYMOUS for one in found):
        shown.add_row(ANONYMOUS, "0", AT_FIRST)
    for one in found:
        shown.add_row(one["name"], str(one["tokens"]), ", ".join(map(_described, one["grants"])) or "nothing")
    console().print(shown)


@group.command()
@admin_command("30s", ABOUT)
def grant(
    service: Service,
    name: Name,
    right: Annotated[str, Argument(metavar="RIGHT", help="read, write or admin; each has those before it.")],
    table_name: TableName = None,
    all_tables: AllTables = False,
    cluster: OnCluster = False,
    rate: Limit = 0,
    bytes_: Annotated[int, Option("--bytes", min=0, metavar="N", help="Written bytes a second at each gateway.")] = 0,
    keys: Annotated[
        int, Option("--keys", min=0, metavar="N", help="Keys a second, named or returned, at each gateway.")
    ] = 0,
) -> None:
    """Give a right to a credential. It replaces the right and the limits that the credential has there. `--rate` limits
    its requests."""
    if right not in RIGHTS[1:]:
        fail(
            f"RIGHT is {right!r}; it must be read, write or admin",
            Exit.USAGE,
            "`flotta credential revoke` takes a right away",
        )
    limits = {"rate": rate, "bytes": bytes_, "keys": keys}
    body = _scope(table_name, all_tables=all_tables, cluster=cluster) | limits | {"right": right}
    _tell(service, service.ask("post", "credentials", name, "grants", body=body))


@group.command()
@admin_command("30s", ABOUT)
def revoke(
    service: Service,
    name: Name,
    table_name: TableName = None,
    all_tables: AllTables = False,
    cluster: OnCluster = False,
) -> None:
    """Take a right away. For a table that is revoked by name, a right on all tables no longer counts. The credential
    keeps what `anonymous` may do. Example: after `flotta credential revoke anonymous --table orders`, only
    credentials with a right to that table can use it."""
    body = _scope(table_name, all_tables=all_tables, cluster=cluster) | {"right": "none"}
    _tell(service, service.ask("post", "credentials", name, "grants", body=body))


@group.command()
@admin_command("30s", ABOUT)
def rotate(
    service: Service,
    name: Name,
    keep: Annotated[str, Option("--keep", metavar="TIME", help="How long the old tokens count, e.g. 1h.")] = "0",
) -> None:
    """Print a new token for a credential. It is never shown again."""
    keep_ms = 0 if keep == "0" else duration_ms(keep, "--keep")
    _tell_token(service, service.ask("post", "credentials", name, "token", body={"keep_ms": keep_ms}))


@group.command()
@admin_command("30s", ABOUT)
def drop(
    service: Service,
    name: Name,
    yes: Annotated[bool, Option("--yes", help="Open the cluster to everybody without asking.")] = False,
) -> None:
    """Delete a credential; its tokens soon stop working. Once `anonymous` is deleted, everybody may use all tables
    again."""
    if name == ANONYMOUS and not yes:
        text = "Whoever reaches the cluster may read and write all tables then, without a token. Open it to everybody?"
        typer.confirm(text, abort=True, err=True)
    _tell(service, service.ask("delete", "credentials", name))


@group.command()
@admin_command("5s", ABOUT)
def log(service: Service) -> None:
    """Show the newest 1,000 changes of credentials, and who made them."""
    found = service.ask("get", "credentials", "log")
    if service.prints_json:
        print(json.dumps(found, indent=2))
        return
    shown = table("time", "credential", "what")
    for one in found["decisions"]:
        shown.add_row(local_time(one["time_ms"]), one["subject"], one["reason"])
    console().print(shown)


def _scope(table_name: str | None, *, all_tables: bool, cluster: bool) -> dict[str, Any]:
    if (named := (table_name is not None) + all_tables + cluster) != 1:
        text = "more than one scope is given" if named else "no scope is given"
        fail(text, Exit.USAGE, "name one of --table NAME, --all-tables and --cluster")
    return {"scope": "table" if table_name else "tables" if all_tables else "cluster", "table": table_name or ""}


def _described(given: dict[str, Any]) -> str:
    what = {"table": given["table"], "tables": "all tables", "cluster": "the cluster"}[given["scope"]]
    units = (("rate", "requests"), ("bytes", "bytes"), ("keys", "keys"))
    limits = [f"{given[name]} {unit}/s" for name, unit in units if given[name]]
    return f"{given['right'] if given['right'] != 'none' else 'nothing with'} {what}" + (
        f" ({', '.join(limits)})" if limits else ""
    )


def _tell(service: Service, done: dict[str, Any]) -> None:
    print(json.dumps(done, indent=2) if service.prints_json else printable(done["message"]))


def _tell_token(service: Service, made: dict[str, Any]) -> None:
    """Only the token goes to standard output, so that it can be redirected into a file."""
    if service.prints_json or not made["token"]:
        _tell(service, made)
        return
    typer.echo(f"{printable(made['message'])}. The token, shown this once:", err=True)
    print(made["token"])
