"""`flotta credential`: manages credentials and their permissions through the admin service."""

from __future__ import annotations

import json
from typing import Annotated, Any

import click
from flotta_cluster.permissions import ANONYMOUS

from flotta._core.plain_text import printable
from flotta.command_line.argument_checks import positive_limit
from flotta.command_line.commands.operations import Service, admin_command
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.help_pages import GroupWithHelp
from flotta.command_line.support import Exit, duration_ms, fail
from flotta.command_line.tables import console, table
from flotta.command_line.times import local_time

ABOUT = "see `flotta credential list` and `flotta table list`"
ANONYMOUS_DEFAULT = "admin all tables, read the cluster"
PERMISSIONS = ("none", "read", "write", "admin")

group = GroupWithHelp(
    help="""Manage credentials and their permissions.

    Clients without a token have the permissions of `anonymous`. In a development cluster, those cover all tables
    until you revoke them.

    Examples:
        flotta credential revoke anonymous --all-tables
    """,
)
Name = Annotated[str, Argument(metavar="NAME", help="Credential name; `anonymous` is any client without a token.")]
Identity = Annotated[
    str, Argument(metavar="IDENTITY", help="The certificate's URI name; without one, CN= and its common name.")
]
TableName = Annotated[str | None, Option("--table", "-t", metavar="NAME", help="Apply to this table.")]
AllTables = Annotated[
    bool, Option("--all-tables", help="Apply to every current and future table that has no permission of its own.")
]
OnCluster = Annotated[bool, Option("--cluster", help="Apply to the cluster: read can view it, admin can change it.")]


def _limit_option(name: str, what: str) -> Any:
    return Option(name, metavar="N", callback=positive_limit, help=f"Max {what} per second, per gateway.")


@group.subcommand()
@admin_command("30s", ABOUT)
def create(
    service: Service,
    name: Name,
    signed: Annotated[bool, Option("--signed", help="Issue no token; clients authenticate with a signed JWT.")] = False,
) -> None:
    """Create a credential and print its token.

    The token is shown only once. The credential has no permissions until you grant some. As soon as any credential
    exists, invalid tokens are rejected.

    Examples:
        flotta credential create billing > billing-token
    """
    _print_token(service, service.ask("post", "credentials", body={"name": name, "signed": signed}))


@group.subcommand("list")
@admin_command("5s", ABOUT)
def list_(service: Service) -> None:
    """List credentials and their permissions.

    Examples:
        flotta credential list
    """
    credentials = service.ask("get", "credentials")
    if service.prints_json:
        print(json.dumps(credentials, indent=2))
        return
    shown = table("credential", "tokens", "permissions")
    if all(entry["name"] != ANONYMOUS for entry in credentials):
        shown.add_row(ANONYMOUS, "0", ANONYMOUS_DEFAULT)
    for credential in credentials:
        shown.add_row(
            credential["name"], str(credential["tokens"]), ", ".join(map(_described, credential["grants"])) or "nothing"
        )
    console().print(shown)
    for credential in credentials:
        for identity in credential.get("certificates", ()):  # an admin service of 0.10.0 lacks the key
            print(f"{credential['name']} has the certificate {printable(identity)}")


@group.subcommand()
@admin_command("30s", ABOUT)
def grant(
    service: Service,
    name: Name,
    right: Annotated[
        str, Argument(metavar="PERMISSION", help="read, write or admin; each includes the previous ones.")
    ],
    table_name: TableName = None,
    all_tables: AllTables = False,
    cluster: OnCluster = False,
    rate: Annotated[int | None, _limit_option("--rate", "requests")] = None,
    bytes_: Annotated[int | None, _limit_option("--bytes", "bytes written")] = None,
    keys: Annotated[int | None, _limit_option("--keys", "keys requested or returned")] = None,
) -> None:
    """Grant a permission to a credential.

    Replaces the permission and rate limits that the credential has in that scope.

    Examples:
        flotta credential grant shop write --table orders
        flotta credential grant monitor read --cluster
    """
    if right not in PERMISSIONS[1:]:
        fail(
            f"PERMISSION is {right!r}; it must be read, write or admin",
            Exit.USAGE,
            "`flotta credential revoke` removes a permission",
        )
    limits = {"rate": rate or 0, "bytes": bytes_ or 0, "keys": keys or 0}
    body = _scope(table_name, all_tables=all_tables, cluster=cluster) | limits | {"right": right}
    _print_result(service, service.ask("post", "credentials", name, "grants", body=body))


@group.subcommand()
@admin_command("30s", ABOUT)
def revoke(
    service: Service,
    name: Name,
    table_name: TableName = None,
    all_tables: AllTables = False,
    cluster: OnCluster = False,
) -> None:
    """Revoke a permission from a credential.

    Revoking a table by name overrides a permission on all tables. Every credential has what you have granted
    to `anonymous`, so revoke such a table from `anonymous` first.

    Examples:
        flotta credential revoke anonymous --table orders
    """
    body = _scope(table_name, all_tables=all_tables, cluster=cluster) | {"right": "none"}
    _print_result(service, service.ask("post", "credentials", name, "grants", body=body))


@group.subcommand()
@admin_command("30s", ABOUT)
def rotate(
    service: Service,
    name: Name,
    keep: Annotated[str, Option("--keep", metavar="TIME", help="Keep old tokens valid this long, e.g. 1h.")] = "0",
) -> None:
    """Issue a new token for a credential.

    The token is shown only once.

    Examples:
        flotta credential rotate billing --keep 1h
    """
    keep_ms = duration_ms(keep, "--keep", may_be_zero=True)
    _print_token(service, service.ask("post", "credentials", name, "token", body={"keep_ms": keep_ms}))


@group.subcommand()
@admin_command("30s", ABOUT)
def bind(service: Service, name: Name, identity: Identity) -> None:
    """Bind client certificates to a credential.

    Clients whose certificate has this identity then need no token.

    Examples:
        flotta credential bind shop spiffe://example.org/shop
    """
    _print_result(service, service.ask("post", "credentials", name, "bind", body={"identity": identity}))


@group.subcommand()
@admin_command("30s", ABOUT)
def unbind(service: Service, name: Name, identity: Identity) -> None:
    """Unbind client certificates from a credential.

    Their clients become anonymous shortly afterwards.

    Examples:
        flotta credential unbind shop spiffe://example.org/shop
    """
    _print_result(service, service.ask("post", "credentials", name, "unbind", body={"identity": identity}))


@group.subcommand()
@admin_command("30s", ABOUT)
def drop(service: Service, name: Name) -> None:
    """Delete a credential.

    Its tokens and certificates stop working shortly afterwards.

    Examples:
        flotta credential drop billing
    """
    _print_result(service, service.ask("delete", "credentials", name))


@group.subcommand()
@admin_command("5s", ABOUT)
def log(service: Service) -> None:
    """Show the audit log of credential changes.

    Lists the last 1,000 changes and who made them.

    Examples:
        flotta credential log
    """
    answer = service.ask("get", "credentials", "log")
    if service.prints_json:
        print(json.dumps(answer, indent=2))
        return
    shown = table("time", "credential", "what")
    for decision in answer["decisions"]:
        shown.add_row(local_time(decision["time_ms"]), decision["subject"], decision["reason"])
    console().print(shown)


def _scope(table_name: str | None, *, all_tables: bool, cluster: bool) -> dict[str, Any]:
    if (named := (table_name is not None) + all_tables + cluster) != 1:
        text = "more than one scope is given" if named else "no scope is given"
        fail(text, Exit.USAGE, "specify one of --table NAME, --all-tables and --cluster")
    if table_name is not None:
        return {"scope": "table", "table": table_name}
    return {"scope": "tables" if all_tables else "cluster", "table": ""}


def _described(given: dict[str, Any]) -> str:
    what = {"table": given["table"], "tables": "all tables", "cluster": "the cluster"}[given["scope"]]
    units = (("rate", "requests"), ("bytes", "bytes"), ("keys", "keys"))
    limits = [f"{given[name]} {unit}/s" for name, unit in units if given[name]]
    return f"{given['right'] if given['right'] != 'none' else 'no access to'} {what}" + (
        f" ({', '.join(limits)})" if limits else ""
    )


def _print_result(service: Service, done: dict[str, Any]) -> None:
    service.report(done, done["message"])


def _print_token(service: Service, made: dict[str, Any]) -> None:
    """Only the token goes to standard output, so that it can be redirected into a file."""
    if service.prints_json or not made["token"]:
        _print_result(service, made)
        return
    click.echo(f"{printable(made['message'])}. The token is shown only once:", err=True)
    print(made["token"])
