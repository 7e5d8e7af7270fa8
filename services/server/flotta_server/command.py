"""The commands of `flotta server`. They import the services only when they run, because a bare install lacks them."""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypeVar

import click
from flotta.command_line.declarations import Argument, Option, command_settings
from flotta.command_line.help_pages import CommandWithHelp, GroupWithHelp
from flotta.command_line.support import Exit, duration_ms, fail
from flotta.local_cluster import DATA_VARIABLE, SERVER_DATA_DIR, SERVER_FILE
from flotta_cluster.errors import ServiceError
from flotta_runtime.config.texts import expanded
from flotta_runtime.errors import StartupError
from flotta_runtime.process.program import server_parts

if TYPE_CHECKING:
    from flotta_server.options import Options
    from flotta_server.records import CertificateFiles

PROGRAM = "flotta-server"
PORT_MAX = 55_532  # the last of four ports, plus 10,000 for metrics, must exist
DATA_DEFAULT = SERVER_DATA_DIR.as_posix()


class _ServerGroup(GroupWithHelp):
    """The group of commands. It imports `list` and `retire` only once a subcommand is looked up, because they need the
    SDK and rich, which would stay in the supervisor's memory."""

    _commands: dict[str, Any]

    @property
    def commands(self) -> Any:
        if "list" not in self._commands:
            from flotta.command_line.commands import machines

            functions: dict[str, Callable[..., None]] = {"list": machines.list_, "retire": machines.retire}
            remote = {name: CommandWithHelp(name, **command_settings(function)) for name, function in functions.items()}
            self._commands = remote | self._commands
        return self._commands

    @commands.setter
    def commands(self, commands: Any) -> None:
        self._commands = commands

    def add_command(self, cmd: click.Command, name: str | None = None) -> None:
        self._commands[name or str(cmd.name)] = cmd

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """A unit or script with a wrong flag is a start that fails. At a terminal it is only a typing error."""
        data = _data_among(args)
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            if not os.isatty(0):
                _report_failure(data, f"its command line has an unknown or invalid option{_option_of(error)}")
            raise


def _data_among(args: list[str]) -> Path:
    """The data directory of a command line that may be invalid."""
    words = [word for arg in args for word in (arg.split("=", 1) if arg.startswith("--") else [arg])]
    given = [value for flag, value in pairwise(words) if flag == "--data"]
    return Path(os.path.expanduser(given[-1] if given else os.environ.get(DATA_VARIABLE) or DATA_DEFAULT))


def _option_of(error: Exception) -> str:
    """Only the name, because a value may be a misplaced secret."""
    names = getattr(getattr(error, "param", None), "opts", None) or [getattr(error, "option_name", "")]
    return f" ({names[0]})" if re.fullmatch(r"--[a-z-]{1,40}", names[0]) else ""


Json = Annotated[bool, Option("--json", help="Print JSON.")]
Data = Annotated[str, Option("--data", metavar="DIR", envvar=DATA_VARIABLE, help="This machine's data directory.")]
Timeout = Annotated[str, Option("--timeout", metavar="TIME", help="How long to wait for name servers and disks.")]
Step = Literal["create", "trust", "switch", "finish"]
T = TypeVar("T")

Init = Annotated[bool, Option("--init", help="Create a new cluster, if the data directory is empty.")]
Join = Annotated[
    str | None, Option(metavar="FILE", help="Join the cluster of this join file, if the data directory is empty.")
]
Host = Annotated[
    str | None, Option("--host", metavar="HOST", help="Name or IP address at which others reach this machine.")
]
ExtraNames = Annotated[
    list[str] | None,
    Option(metavar="NAME", help="A further name for the certificate, or `off`. Can be repeated."),
]
Port = Annotated[
    int | None,
    Option("--port", min=1, max=PORT_MAX, metavar="PORT", help="Use four ports from PORT on, not the usual ones."),
]
ArchivePlace = Annotated[
    str | None, Option(metavar="PLACE", help="Back up continuously to a directory or s3://bucket/folder, or `off`.")
]
Shards = Annotated[int, Option(min=1, max=1024, metavar="N", help="Shards of a new cluster's default table.")]
TlsCert = Annotated[str | None, Option(metavar="FILE", help="Your own certificate for this machine.")]
TlsKey = Annotated[str | None, Option(metavar="FILE", help="Private key for --tls-cert.")]
TlsCa = Annotated[str | None, Option(metavar="FILE", help="CA of all machines' own certificates.")]
SetupOnly = Annotated[bool, Option("--setup-only", help="Set the machine up and exit, as for systemd.")]
HoldUpgrade = Annotated[
    bool, Option("--hold-upgrade", help="Let the previous release run again, until `flotta upgrade finish`.")
]
Moved = Annotated[bool, Option("--moved", help="This is a copy of the cluster's only machine, now at --host.")]
Unsafe = Annotated[bool, Option("--unsafe", help="With --moved, accept a copy that may lack writes.")]
Zone = Annotated[str | None, Option(metavar="NAME", help="This machine's rack or availability zone.")]
NoZone = Annotated[bool, Option("--no-zone", help="Forget --zone, and leave it to settings.toml.")]
LogLevel = Annotated[
    Literal["debug", "info", "warning", "error"] | None,
    Option(metavar="LEVEL", help="Debug, info, warning or error, for all services of this run."),
]
LogFormat = Annotated[
    Literal["auto", "json", "console"] | None,
    Option(metavar="FORMAT", help="Auto, json or console, for all services of this run."),
]


def server(
    init: Init = False,
    join: Join = None,
    data: Data = DATA_DEFAULT,
    host: Host = None,
    extra_name: ExtraNames = None,
    port: Port = None,
    archive: ArchivePlace = None,
    shards: Shards = 8,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    tls_ca: TlsCa = None,
    setup_only: SetupOnly = False,
    hold_upgrade: HoldUpgrade = False,
    moved: Moved = False,
    unsafe: Unsafe = False,
    zone: Zone = None,
    no_zone: NoZone = False,
    log_level: LogLevel = None,
    log_format: LogFormat = None,
) -> None:
    """Run one machine of a production cluster.

    Without a command, runs a coordinator, a storage node, a gateway and an admin service, with TLS and tokens. The
    first start needs --host, and --init or --join. Later starts need only --data. Requires the server packages.

    Examples:
        flotta server --init --host db1
        flotta server --join join-file --host db2
    """
    context = click.get_current_context()
    if context.invoked_subcommand is not None:
        _refuse_flags_before_command(context)
        return
    with _importing_server(reporting_for=_path(data, "--data")):
        from flotta_server.options import Options
    options = Options(
        data=_path(data, "--data"),
        init=init,
        join=None if join is None else _path(join, "--join"),
        host=host,
        extra_names=tuple(extra_name or ()),
        port=port,
        shards=shards,
        archive=archive,
        own_certificate=_certificate_files(tls_cert, tls_key, tls_ca),
        setup_only=setup_only,
        hold_upgrade=hold_upgrade,
        moved=moved,
        unsafe=unsafe,
        zone="" if no_zone else zone,
        log_level=log_level,
        log_format=log_format,
    )
    _run_server(options)


group = _ServerGroup(invoke_without_command=True, **command_settings(server))


def _refuse_flags_before_command(context: click.Context) -> None:
    sources = (context.get_parameter_source(name) for name in context.params)
    if any(source is not None and source.name == "COMMANDLINE" for source in sources):
        hint = f"to select a data directory for any command, set {DATA_VARIABLE}"
        fail(f"`{context.invoked_subcommand}` takes only its own options, after its name", Exit.USAGE, hint)


def _certificate_files(cert: str | None, key: str | None, ca: str | None) -> CertificateFiles | None:
    if cert is None and key is None and ca is None:
        return None
    if cert is None or key is None or ca is None:
        fail("--tls-cert, --tls-key and --tls-ca must be given together", Exit.USAGE)
    from flotta_server.records import CertificateFiles

    return CertificateFiles(cert=_path(cert, "--tls-cert"), key=_path(key, "--tls-key"), ca=_path(ca, "--tls-ca"))


def _run_server(options: Options) -> None:
    if options.init and options.join is not None:
        fail("--init and --join exclude each other", Exit.USAGE)
    if options.moved and (options.init or options.join is not None):
        fail("--moved is for a copied data directory, so it excludes --init and --join", Exit.USAGE)
    if options.unsafe and not options.moved:
        fail("--unsafe is only for --moved", Exit.USAGE)
    with _importing_server(reporting_for=options.data):
        import asyncio

        from flotta_server import app
    with _reporting_errors():
        asyncio.run(app.main(options))


@group.subcommand()
def check(
    data: Data = DATA_DEFAULT, host: Host = None, port: Port = None, timeout: Timeout = "1m", json_: Json = False
) -> None:
    """Check whether this machine can start.

    Checks its settings, host name, ports, certificate and files, whether or not the server is running, and changes
    nothing. Run it as the server's user. Before the first start, give its --host and --port. Exits with code 1 if it
    finds a problem.

    Examples:
        flotta server check
        flotta server check --host db1
    """
    timeout_ms = duration_ms(timeout, "--timeout")
    with _importing_server():
        from flotta_server import inspection
    result = _run_within(timeout_ms, inspection.check(_path(data, "--data"), os.environ, host, port))
    print(inspection.check_json(result) if json_ else inspection.check_text(result))
    raise click.exceptions.Exit(1 if result.problems else 0)


@group.subcommand()
def settings(data: Data = DATA_DEFAULT, timeout: Timeout = "1m", json_: Json = False) -> None:
    """Print this machine's effective settings.

    Prints what each service would use at the next start, as TOML, with the source of each value. Secrets are masked.

    Examples:
        flotta server settings
    """
    timeout_ms = duration_ms(timeout, "--timeout")
    with _importing_server():
        from flotta_server import inspection
    effective = _run_within(timeout_ms, inspection.effective_settings(_path(data, "--data"), os.environ))
    print(inspection.settings_json(effective) if json_ else inspection.settings_text(effective))


@group.subcommand()
def rotate(
    step: Annotated[Step, Argument(metavar="STEP", help="create, trust, switch or finish.")],
    secrets: Annotated[str | None, Option(metavar="FILE", help="The new secrets, for `create` and `trust`.")] = None,
    data: Data = DATA_DEFAULT,
    timeout: Annotated[
        str, Option("--timeout", metavar="TIME", help="How long to wait until a restart is safe, and then for it.")
    ] = "5m",
    json_: Json = False,
) -> None:
    """Replace the cluster's CA and secrets.

    Run `create` once, and copy its file to every machine. Then run `trust` on one machine after the other, then
    `switch`, then `finish`. Each restarts that machine's services. Applications need the new CA file before `switch`.

    Examples:
        flotta server rotate create --secrets new-secrets
        flotta server rotate trust --secrets new-secrets
        flotta server rotate switch
        flotta server rotate finish
    """
    if (secrets is not None) != (step in ("create", "trust")):
        fail("`create` and `trust` need --secrets FILE, and the other steps do not take it", Exit.USAGE)
    timeout_ms = duration_ms(timeout, "--timeout")
    with _importing_server():
        import asyncio

        from flotta_server.data_directory import DataDirectory
        from flotta_server.rotation import Rotation
    with _reporting_errors():
        rotation = Rotation(DataDirectory(_path(data, "--data")), timeout_ms)
        match step:
            case "create":
                assert secrets is not None
                message = rotation.create(_path(secrets, "--secrets"))
            case "trust":
                assert secrets is not None
                message = asyncio.run(rotation.trust(_path(secrets, "--secrets")))
            case "switch":
                message = asyncio.run(rotation.switch())
            case "finish":
                message = asyncio.run(rotation.finish())
    print(json.dumps({"host": rotation.host, "step": step, "message": message}, indent=2) if json_ else message)


@group.subcommand()
def certificate(
    name: Annotated[str, Argument(metavar="NAME", help="The credential.")],
    out: Annotated[str, Option("--out", metavar="FILE", help="A new file for the certificate and its key.")],
    data: Data = DATA_DEFAULT,
    timeout: Timeout = "1m",
    json_: Json = False,
) -> None:
    """Issue a client certificate for a credential.

    A client that presents it needs no token. It is valid for a year, or until you unbind its identity.

    Examples:
        flotta server certificate billing --out billing.pem
    """
    timeout_ms = duration_ms(timeout, "--timeout")
    with _importing_server():
        from flotta_server.clients.certificates import issue_and_bind
        from flotta_server.data_directory import DataDirectory
    identity = _run_within(timeout_ms, issue_and_bind(DataDirectory(_path(data, "--data")), name, _path(out, "--out")))
    message = f"{out} is a certificate of {name}, with the identity {identity}"
    print(json.dumps({"name": name, "identity": identity, "message": message}, indent=2) if json_ else message)


def _run_within(timeout_ms: int, work: Awaitable[T]) -> T:
    import asyncio

    async def run() -> T:
        try:
            return await asyncio.wait_for(work, timeout_ms / 1000)
        except TimeoutError:
            raise StartupError("there was no result within --timeout: check the name servers and the disk") from None

    with _reporting_errors():
        return asyncio.run(run())


def _path(text: str, flag: str) -> Path:
    """The absolute path. It keeps symbolic links, which tools that renew certificates redirect."""
    try:
        return expanded(text).absolute()
    except ValueError as error:
        fail(f"{flag}: {error}", Exit.USAGE)


@contextmanager
def _importing_server(reporting_for: Path | None = None) -> Iterator[None]:
    """If the imports fail, the cluster of the data directory `reporting_for` is told why."""
    if sys.platform != "linux":
        fail("`flotta server` needs Linux", Exit.USAGE, "use `flotta dev` or a container")
    with server_parts(PROGRAM, None if reporting_for is None else partial(_report_failure, reporting_for)):
        yield


def _report_failure(data: Path, reason: str) -> None:
    """Tells the cluster and the local `flotta status`. That is best effort, because its own modules may be broken."""
    if not os.path.exists(data / SERVER_FILE):
        return
    with suppress(ImportError, SyntaxError, OSError, StartupError):
        import asyncio

        from flotta_runtime.logging import configure

        from flotta_server.data_directory import DataDirectory
        from flotta_server.health.failure_reports import report_failure
        from flotta_server.health.machine_reports import save_failure

        configure()
        directory = DataDirectory(data)
        directory.require_owner()
        with directory.locked():  # raises if the machine is running
            save_failure(directory.state, reason)
        asyncio.run(report_failure(directory, reason))


@contextmanager
def _reporting_errors() -> Iterator[None]:
    """Exits with code 1 and one sentence, as a service does that cannot start."""
    try:
        yield
    except (StartupError, ServiceError) as error:
        sys.exit(f"{PROGRAM}: {error}")
    except OSError as error:
        sys.exit(f"{PROGRAM}: {error.filename}: {error.strerror}" if error.filename else f"{PROGRAM}: {error}")
