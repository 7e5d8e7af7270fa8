"""The `flotta` application and its commands. Other packages add commands through `flotta.commands` entry points."""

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
from flotta.command_line.help_pages import CommandWithHelp, GroupWithHelp, page
from flotta.command_line.support import ROOT_FLAGS, Exit, fail

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint


def _tls_option(name: str, variable: str, about: str, metavar: str = "FILE") -> Any:
    return Option(name, metavar=metavar, envvar=f"FLOTTA_TLS_{variable}", help=about)


TlsCa = Annotated[Path | None, _tls_option("--tls-ca", "CA_FILE", "Use TLS and trust the CAs in this file.")]
TlsCert = Annotated[Path | None, _tls_option("--tls-cert", "CERT_FILE", "Client certificate to present.")]
TlsKey = Annotated[Path | None, _tls_option("--tls-key", "KEY_FILE", "Private key for --tls-cert.")]
TlsServerName = Annotated[
    str | None, _tls_option("--tls-server-name", "SERVER_NAME", "Name to expect in the server's certificate.", "NAME")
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
SECTIONS = {
    "Data": {
        "put": "rows.keys.put",
        "get": "rows.keys.get",
        "del": "rows.keys.delete",
        "scan": "rows.scan.scan",
        "watch": "rows.watch_keys.watch",
        "txn": "rows.txn.txn",
        "queue": "jobs.queues.group",
        "worker": "jobs.worker.worker",
        "load": "rows.load.load",
        "export": "rows.export.export",
        "rewrite": "rows.rewrite.rewrite",
    },
    "Tables": {
        "table": "tables.group",
        "index": "indexes.group",
        "reshard": "operations.reshard",
        "compact": "operations.compact",
        "mirror": "mirrors.group",
    },
    "Cluster": {
        "status": "status.status",
        "ready": "ready.ready",
        "cluster": "status.cluster",
        "nodes": "status.nodes",
        "shards": "status.shards",
        "watch-map": "watch_map.watch_map",
        "why": "operations.why",
        "ops": "operations.ops",
        "move": "operations.move",
        "transfer": "operations.transfer",
        "drain": "operations.drain",
        "rebalance": "operations.rebalance",
        "may-restart": "may_restart.may_restart",
        "upgrade": "upgrade.group",
        "coordinator": "roster.group",
        "recover": "recover.recover",
        "init": "init.init",
    },
    "Backups and access": {
        "backup": "backups.backup",
        "restore": "backups.restore",
        "archive": "backups.archive",
        "check": "check.check",
        "credential": "credentials.group",
        "console": "console.console",
    },
}
"""The sections of `flotta --help`, with the module and function (or group of functions) of each command."""
ENTRY_POINT_SECTION = "Cluster"
VERBS = {verb: place for commands in SECTIONS.values() for verb, place in commands.items()}


def _version(asked: bool) -> None:
    if asked:
        from importlib.metadata import version

        print(f"flotta {version('flotta')}")
        raise typer.Exit


def _help_all(ctx: typer.Context, asked: bool) -> None:
    if asked:
        typer.echo(page(ctx))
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
    _help_all_flag: Annotated[
        bool, Option("--help-all", callback=_help_all, is_eager=True, help="List all commands and global options.")
    ] = False,
) -> None:
    """Flotta is a sharded, strongly consistent key/value store.

    A command uses the first address it finds in: its own flags; the environment (FLOTTA_URL, FLOTTA_GATEWAY,
    FLOTTA_COORDINATORS, FLOTTA_ADMIN); the configuration file; the data directory of a running `flotta dev` or
    `flotta server`. Otherwise it uses localhost, unless FLOTTA_DATA is set.

    Global options go before the command.

    Examples:
        flotta --config production.toml status
    """
    ROOT_FLAGS.set(Flags(config=config, tls=TlsFiles(tls_cert, tls_key, None, tls_ca, tls_server_name)))


def _unusable(entry: EntryPoint, reason: ImportError) -> Callable[[], None]:
    """A command whose package is not installed. It says so when it is used."""

    def command() -> None:
        fail(f"`flotta {entry.name}` cannot start: {reason}", Exit.USAGE, how_to_install("server"))

    command.__doc__ = "Unavailable: the server packages are not installed."
    return command


def entry_points(group: str) -> Any:
    """The commands of other packages."""
    from importlib import metadata

    return metadata.entry_points(group=group)


def is_verb(word: str) -> bool:
    return word in VERBS or word in entry_points(group=COMMAND_GROUP).names


def build(only: str = "") -> typer.Typer:
    """The application with all installed commands, or with just one, because importing them all is slow."""
    settings = {"help_option_names": ["--help", "-h"]}
    app = typer.Typer(cls=_Root, rich_markup_mode=None, pretty_exceptions_enable=False, context_settings=settings)
    app.callback()(_root)
    for section, commands in SECTIONS.items():
        for verb, place in commands.items():
            if only in ("", verb):
                _add(app, verb, _load(place), section)
    if only in VERBS:
        return app
    for entry in sorted(entry_points(group=COMMAND_GROUP), key=lambda entry_point: entry_point.name):
        if only not in ("", entry.name):
            continue
        try:
            command = entry.load()
            parsing = None
        except ImportError as error:
            command = _unusable(entry, error)
            parsing = {"ignore_unknown_options": True, "allow_extra_args": True}
        _add(app, entry.name, command, ENTRY_POINT_SECTION, parsing)
    return app


def _load(place: str) -> Any:
    module, _, name = place.rpartition(".")
    return getattr(import_module(f"flotta.command_line.commands.{module}"), name)


def _add(app: typer.Typer, verb: str, command: Any, section: str, parsing: dict[str, bool] | None = None) -> None:
    if isinstance(command, typer.Typer):
        for subcommand in command.registered_commands:
            subcommand.cls = CommandWithHelp
        app.add_typer(command, name=verb, rich_help_panel=section)
    else:
        app.command(verb, cls=CommandWithHelp, context_settings=parsing, rich_help_panel=section)(command)


class _Root(GroupWithHelp):
    """The root group of the `flotta` command.

    Keeps the commands in the order of `SECTIONS`. Typer puts groups of subcommands last.
    """

    def __init__(self, **given: Any) -> None:
        super().__init__(**given)
        order = [verb for verb in VERBS if verb in self.commands]
        self.commands = {verb: self.commands[verb] for verb in (*order, *self.commands)}
