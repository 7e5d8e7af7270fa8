"""The `flotta` application and its commands. Other packages add commands through `flotta.commands` entry points."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click
from flotta_runtime.process.program import how_to_install
from flotta_runtime.tls.tls_files import TlsFiles

from flotta.command_line.declarations import Option, command_settings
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
        "put": "rows.key_commands.put",
        "get": "rows.key_commands.get",
        "del": "rows.key_commands.delete",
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
INTERRUPTED = 130  # as shells report a process that SIGINT has ended
VERBS = {verb: place for commands in SECTIONS.values() for verb, place in commands.items()}


def _print_version(ctx: click.Context) -> None:
    from importlib.metadata import version

    print(f"flotta {version('flotta')}")


def _install_completion(ctx: click.Context) -> None:
    from flotta.command_line import completion

    completion.install(ctx.command)


def _show_completion(ctx: click.Context) -> None:
    from flotta.command_line import completion

    completion.show(ctx.command)


def _action(flag: str, act: Callable[[click.Context], None], about: str) -> click.Option:
    """An option that runs `act` instead of a command."""

    def run(ctx: click.Context, _parameter: click.Parameter, is_given: bool) -> None:
        if is_given and not ctx.resilient_parsing:
            act(ctx)
            ctx.exit()

    return click.Option([flag], is_flag=True, is_eager=True, expose_value=False, callback=run, help=about)


def _root(
    config: ConfigFile = None,
    tls_ca: TlsCa = None,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    tls_server_name: TlsServerName = None,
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


def build() -> GroupWithHelp:
    """The application with all installed commands."""
    settings = {"help_option_names": ["--help", "-h"]}
    commands: Any = _Commands()  # click asks for a mutable mapping, but changes it only in `add_command`
    root = _Root("flotta", commands=commands, context_settings=settings, **command_settings(_root))
    root.params += [
        _action("--version", _print_version, "Print the version."),
        _action("--help-all", lambda ctx: click.echo(page(ctx)), "List all commands and global options."),
        _action("--install-completion", _install_completion, "Install completion for the current shell."),
        _action(
            "--show-completion",
            _show_completion,
            "Show completion for the current shell, to copy it or customize the installation.",
        ),
    ]
    return root


class _Commands(Mapping[str, click.Command]):
    """The commands in the order of the help. Each is imported when it is looked up, because importing all is slow."""

    def __init__(self) -> None:
        self._loaded: dict[str, click.Command] = {}

    @cached_property
    def _entry_points(self) -> dict[str, EntryPoint]:
        return {entry.name: entry for entry in entry_points(group=COMMAND_GROUP) if entry.name not in VERBS}

    def __getitem__(self, verb: str) -> click.Command:
        if verb not in self._loaded:
            self._loaded[verb] = _load(verb) if verb in VERBS else _load_entry_point(self._entry_points[verb])
        return self._loaded[verb]

    def __iter__(self) -> Iterator[str]:
        return iter([*VERBS, *sorted(self._entry_points)])

    def __len__(self) -> int:
        return len(VERBS) + len(self._entry_points)


def _load(verb: str) -> click.Command:
    module, _, name = VERBS[verb].rpartition(".")
    return _command(verb, getattr(import_module(f"flotta.command_line.commands.{module}"), name))


def _load_entry_point(entry: EntryPoint) -> click.Command:
    try:
        return _command(entry.name, entry.load())
    except ImportError as error:
        parsing = {"ignore_unknown_options": True, "allow_extra_args": True}
        return CommandWithHelp(entry.name, context_settings=parsing, **command_settings(_unusable(entry, error)))


def _command(verb: str, definition: click.Group | Callable[..., None]) -> click.Command:
    if isinstance(definition, click.Group):
        definition.name = verb
        return definition
    return CommandWithHelp(verb, **command_settings(definition))


class _Root(GroupWithHelp):
    """The root group of the `flotta` command."""

    def section_of(self, name: str) -> str:
        return next((title for title, verbs in SECTIONS.items() if name in verbs), ENTRY_POINT_SECTION)

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except KeyboardInterrupt:  # click would exit with 1, which means "not found"
            ctx.exit(INTERRUPTED)
