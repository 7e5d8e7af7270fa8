"""The application `flotta` with all its commands. Other packages add commands by the entry point group
`flotta.commands`."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
from flotta_runtime.process.program import how_to_install
from flotta_runtime.tls.tls_files import TlsFiles
from typer import Option

from flotta.command_line.endpoints import Flags
from flotta.command_line.support import ROOT_FLAGS, Exit, fail

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint


def _tls_option(name: str, variable: str, about: str, metavar: str = "FILE") -> Any:
    return Option(name, metavar=metavar, envvar=f"FLOTTA_TLS_{variable}", help=about)


TlsCa = Annotated[Path | None, _tls_option("--tls-ca", "CA_FILE", "Use TLS, and trust these CAs.")]
TlsCert = Annotated[Path | None, _tls_option("--tls-cert", "CERT_FILE", "Certificate to present to servers.")]
TlsKey = Annotated[Path | None, _tls_option("--tls-key", "KEY_FILE", "Key of --tls-cert.")]
TlsServerName = Annotated[
    str | None, _tls_option("--tls-server-name", "SERVER_NAME", "Name in the server's certificate.", "NAME")
]
ConfigFile = Annotated[
    Path | None,
    Option(
        "--config",
        metavar="FILE",
        help="TOML file with addresses and keys. Default: FLOTTA_CONFIG, or ~/.config/flotta/config.toml.",
    ),
]
COMMAND_GROUP = "flotta.commands"
VERBS = {
    "put": "keys.put",
    "get": "keys.get",
    "del": "keys.delete",
    "scan": "scan.scan",
    "watch": "watch_keys.watch",
    "txn": "txn.txn",
    "load": "bulk.load",
    "export": "bulk.export",
    "status": "status.status",
    "cluster": "status.cluster",
    "nodes": "status.nodes",
    "shards": "status.shards",
    "watch-map": "watch_map.watch_map",
    "console": "console.console",
    "why": "operations.why",
    "move": "operations.move",
    "transfer": "operations.transfer",
    "drain": "operations.drain",
    "rebalance": "operations.rebalance",
    "reshard": "operations.reshard",
    "compact": "operations.compact",
    "ops": "operations.ops",
    "backup": "backups.backup",
    "restore": "backups.restore",
    "archive": "backups.archive",
    "check": "check.check",
    "may-restart": "may_restart.may_restart",
    "recover": "recover.recover",
    "table": "tables.group",
    "mirror": "mirrors.group",
    "credential": "credentials.group",
}
"""The module and function of each command, or its group of functions."""


def _version(asked: bool) -> None:
    if asked:
        from importlib.metadata import version

        print(f"flotta {version('flotta')}")
        raise typer.Exit


def _root(
    config: ConfigFile = None,
    tls_ca: TlsCa = None,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    tls_server_name: TlsServerName = None,
    _version_flag: Annotated[
        bool, Option("--version", callback=_version, is_eager=True, help="Print the version.")
    ] = False,
) -> None:
    """A sharded, strongly consistent key/value system.

    Addresses come from the flags of a command, else the environment (FLOTTA_GATEWAY, FLOTTA_COORDINATORS,
    FLOTTA_ADMIN), else the configuration file, else the data directory of a running `flotta dev`, else localhost,
    unless FLOTTA_DATA is set.
    """
    ROOT_FLAGS.set(Flags(config=config, tls=TlsFiles(tls_cert, tls_key, None, tls_ca, tls_server_name)))


def _unusable(entry: EntryPoint, reason: ImportError) -> Callable[[], None]:
    """A command whose package is not installed. It says so when it is used."""

    def command() -> None:
        fail(f"`flotta {entry.name}` cannot start: {reason}", Exit.USAGE, how_to_install("server"))

    command.__doc__ = "Needs the server parts, which are not installed."
    return command


def entry_points(group: str) -> Any:
    """The commands of other packages."""
    from importlib import metadata

    return metadata.entry_points(group=group)


def build(only: str = "") -> typer.Typer:
    """The application with all installed commands, or with one of `VERBS`, because importing the others takes long."""
    settings = {"help_option_names": ["--help", "-h"]}
    app = typer.Typer(no_args_is_help=True, pretty_exceptions_enable=False, context_settings=settings)
    app.callback()(_root)
    for verb in (only,) if only else VERBS:
        module, _, function = VERBS[verb].partition(".")
        found = getattr(import_module(f"flotta.command_line.commands.{module}"), function)
        if isinstance(found, typer.Typer):
            app.add_typer(found, name=verb)
        else:
            app.command(verb)(found)
    if only:
        return app
    for entry in sorted(entry_points(group=COMMAND_GROUP), key=lambda one: one.name):
        try:
            command = entry.load()
        except ImportError as error:
            anything = {"ignore_unknown_options": True, "allow_extra_args": True}
            app.command(entry.name, context_settings=anything)(_unusable(entry, error))
        else:
            app.command(entry.name)(command)
    return app
