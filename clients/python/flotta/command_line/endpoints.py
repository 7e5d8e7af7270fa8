"""Finds the addresses of a cluster for the command line.

In order of precedence: the flag; the environment (FLOTTA_GATEWAY, FLOTTA_COORDINATORS, FLOTTA_ADMIN); the
configuration file; the file of a running `flotta dev` or `flotta server` in its data directory (FLOTTA_DATA, or
./flotta-data, or /var/lib/flotta); the default ports of a local cluster, unless FLOTTA_DATA is set. The file of a
stopped `flotta server` counts too, if it names other machines.

The key of the admin service is found in the same order. The key in a local cluster's data directory is used only if the
address of the service comes from there, or is the default. The token of a credential comes from FLOTTA_TOKEN,
FLOTTA_TOKEN_FILE or the configuration file. That of `flotta server` is sent only to the addresses in its directory.

Coordinators get that token too, and the internal token if the environment or a local cluster's directory has it.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from flotta_runtime import path_checks
from flotta_runtime.config.texts import secret_in, trimmed
from flotta_runtime.security.loopback import is_loopback
from flotta_runtime.tls.tls_files import NO_TLS, TlsFiles

from flotta import urls
from flotta._core import plaintext
from flotta._core.addresses import COORDINATOR_PORT, GATEWAY_PORT, GRPC_TARGETS, AddressError, parse
from flotta._core.arguments import secret
from flotta.command_line import config as files
from flotta.command_line.config import Config, EndpointError, expand_home
from flotta.errors import InvalidArgumentError, PermissionDeniedError
from flotta.local_cluster import (
    DATA_VARIABLE,
    ENDPOINT_FILE,
    SERVER_DATA_DIR,
    SERVER_FILE,
    SERVER_KEYRING,
    Found,
    LocalClusterError,
    data_dir,
    look,
    no_cluster,
)
from flotta.transport.calls import TOKEN_HEADER, Metadata

ADMIN_KEY_FILE = "admin-api-key"
OPERATOR_TOKEN_FILE = "operator-token"
INTERNAL_TOKEN_FILE = "internal-grpc-token"
ADDRESS_KINDS = ("gateway", "coordinators", "admin")
LOCAL_DATA_DIR = "data"  # data of a cluster that `make up` started
GATEWAY_DEFAULT = ("localhost:7000",)
COORDINATORS_DEFAULT = ("localhost:9001", "localhost:9002", "localhost:9003")
ADMIN_DEFAULT = "http://localhost:8089"
FROM_DEFAULT = "the default"
PLAINTEXT_REMEDIES = (
    "pass --tls-ca or begin FLOTTA_URL with flottas://, or on a trusted network set allow_plaintext = true in the "
    f"config file, or {plaintext.PLAINTEXT_VARIABLE}=true"
)
KEY_VARIABLES = ("FLOTTA_ADMIN_API_KEY", "KVDB_ADMIN_SECURITY_API_KEY")
INTERNAL_TOKEN_VARIABLES = ("FLOTTA_INTERNAL_TOKEN", "KVDB_INTERNAL_GRPC_TOKEN")


@dataclass(frozen=True, slots=True)
class Flags:
    """The connection options that were given on the command line. None: not given."""

    gateway: str | None = None
    coordinators: str | None = None
    admin: str | None = None
    admin_key_file: Path | None = None
    config: Path | None = None
    tls: TlsFiles = NO_TLS


NO_FLAGS = Flags()


class Guesses(NamedTuple):
    """Flags for the addresses that are only defaults, where no process has to be listening."""

    gateways: bool = False
    coordinators: bool = False


NO_GUESSES = Guesses()


@dataclass(frozen=True, slots=True)
class CoordinatorSecrets:
    """The tokens for the shard map and the status. An open cluster needs none, so a token that cannot be read or sent
    is reported only after a refusal."""

    metadata: Metadata = field(default=(), repr=False)
    may_leave_machine: bool = False
    problem: str = ""  # why a token could not be read

    def for_addresses(self, *addresses: str) -> Metadata:
        is_allowed = self.may_leave_machine or plaintext.forbidden_host(plaintext.hosts_of(addresses)) is None
        return self.metadata if is_allowed else ()

    def error(self, refusal: str, *addresses: str) -> PermissionDeniedError:
        """The error for a refusal by the coordinators at these addresses."""
        if self.metadata and not self.for_addresses(*addresses):
            return PermissionDeniedError(f"{refusal}; no token is sent without TLS: {PLAINTEXT_REMEDIES}")
        return PermissionDeniedError(f"{refusal}; {self.problem}" if self.problem else refusal)


NO_SECRETS = CoordinatorSecrets()


@dataclass(frozen=True, slots=True)
class Endpoints:
    """The addresses, their sources for error messages, and the secrets and certificates for them."""

    gateway: tuple[str, ...]
    coordinators: tuple[str, ...]
    gateway_from: str
    coordinators_from: str
    tls: TlsFiles = NO_TLS
    admin: str = ADMIN_DEFAULT
    admin_from: str = FROM_DEFAULT
    find_token: Callable[[], str] = field(default=lambda: "", repr=False, compare=False)
    find_key: Callable[[], str] = field(default=lambda: "", repr=False, compare=False)
    is_on_machine: bool = False  # the addresses are those of this machine's `flotta server`
    allow_plaintext: bool = False  # secrets may be sent to other hosts without TLS
    find_coordinator_token: Callable[[], str] = field(default=lambda: "", repr=False, compare=False)
    find_internal_token: Callable[[], str] = field(default=lambda: "", repr=False, compare=False)

    @property
    def guesses(self) -> Guesses:
        return Guesses(self.gateway_from == FROM_DEFAULT, self.coordinators_from == FROM_DEFAULT)

    @property
    def admin_key(self) -> str:
        """The key of the admin service, or an empty text. It is looked for only when it is needed, so that other
        commands work where its file cannot be read."""
        return self.find_key()

    @property
    def token(self) -> str:
        """The token for the gateways, or an empty text. As with the key, only this raises if its file is unusable, or
        if it would be sent to another host without TLS."""
        token = self.find_token()
        if token and not self.tls and not self.allow_plaintext:
            try:
                plaintext.require_loopback("the token", plaintext.hosts_of(self.gateway), PLAINTEXT_REMEDIES)
            except InvalidArgumentError as error:
                raise EndpointError(str(error)) from None
        return token

    @property
    def admin_token(self) -> str:
        """The admin service gets the token only if there is no key."""
        return "" if self.admin_key else self.find_token()

    def coordinator_secrets(self) -> CoordinatorSecrets:
        sources = (
            ("authorization", "Bearer ", self.find_coordinator_token),
            (TOKEN_HEADER, "", self.find_internal_token),
        )
        metadata = []
        problem = ""
        for header, scheme, find_secret in sources:
            try:
                if token := secret("the token", find_secret()):
                    metadata.append((header, scheme + token))
            except (EndpointError, InvalidArgumentError) as error:
                problem = str(error)
        return CoordinatorSecrets(tuple(metadata), bool(self.tls) or self.allow_plaintext, problem)


def find(flags: Flags, environ: Mapping[str, str] = os.environ, needs: Sequence[str] = ()) -> Endpoints:
    """The addresses to use. The CA that `flotta dev` wrote down counts only if the gateway's address is from there.

    FLOTTA_DATA names one cluster. If that is not running, the default ports are not used, because another cluster may
    be there. EndpointError if an address of `needs` ("gateway", "coordinators", "admin") is missing then.
    """
    config = files.load(flags.config, environ)
    is_named = bool(environ.get(DATA_VARIABLE))
    url = urls.Url() if flags.gateway else _url_in(environ)
    # The local server's TLS and secrets must not be applied to an address that may be another cluster's.
    is_configured = is_named or url.hosts or _has_address(flags, environ, config)
    try:
        directory, local = _local_cluster(environ, None if is_configured else _local_server())
    except LocalClusterError as error:
        raise EndpointError(str(error)) from error
    path = directory / ENDPOINT_FILE
    written = local.addresses if _leads_to_cluster(local) else {}

    def first(name: str, flag: str | None, default: str) -> tuple[str, str]:
        """The first text that there is, and its source; empty if there is none."""
        variable = f"FLOTTA_{name.upper()}"
        candidates = (
            (flag, f"--{name}"),
            (url.hosts if name == "gateway" else "", urls.URL_VARIABLE),
            (environ.get(variable), variable),
            (config.get(name), str(config.path)),
            (written.get(name), str(path)),
            ("" if is_named else default, FROM_DEFAULT),
        )
        chosen = next(((text, source) for text, source in candidates if text), ("", DATA_VARIABLE))
        if not chosen[0] and name in needs:
            missing = local.missing or f"it has no {name} address"
            raise EndpointError(no_cluster(directory, missing, f"--{name} or {variable}"))
        return chosen

    gateway, gateway_from = first("gateway", flags.gateway, ",".join(GATEWAY_DEFAULT))
    coordinators, coordinators_from = first("coordinators", flags.coordinators, ",".join(COORDINATORS_DEFAULT))
    admin, admin_from = first("admin", flags.admin, ADMIN_DEFAULT)
    tls = _expand_tls_paths(flags.tls) if flags.tls else url.tls or _configured_tls(config)
    is_server = SERVER_KEYRING in written
    if not tls and "tls_ca" in written and (is_server or gateway_from == str(path)):
        tls = TlsFiles(ca_file=Path(written["tls_ca"]))
    if not is_named and directory != SERVER_DATA_DIR:
        _require_local(path, written, {"gateway": gateway_from, "coordinators": coordinators_from, "admin": admin_from})
    local_dirs = {str(path): path.parent, FROM_DEFAULT: Path(LOCAL_DATA_DIR)}
    # `flotta dev --host` and `make up` can listen on another address of this machine.
    is_development = not is_server and gateway_from == coordinators_from == admin_from == str(path)

    # Cached, because a file may be a pipe that can be read only once.
    configured_token = cache(lambda: _secret(environ, config, "token", ("FLOTTA_TOKEN",)))

    def find_token() -> str:
        if url.token is not None:
            return url.token
        token = configured_token()
        if not token and is_server and gateway_from == admin_from == str(path):
            return _read_key(directory / OPERATOR_TOKEN_FILE, "the local server's token")
        return token

    def find_coordinator_token() -> str:
        if is_server and coordinators_from == str(path):
            return _read_key(directory / OPERATOR_TOKEN_FILE, "the local server's token")
        return url.token or configured_token()

    return Endpoints(
        parse_addresses(gateway, gateway_from, GATEWAY_PORT) if gateway else (),
        parse_addresses(coordinators, coordinators_from, COORDINATOR_PORT) if coordinators else (),
        gateway_from,
        coordinators_from,
        tls,
        parse_url(admin, admin_from) if admin else "",
        admin_from,
        find_token,
        cache(lambda: _admin_key(flags, environ, config, local_dirs.get(admin_from))),
        is_on_machine=is_server and gateway_from == coordinators_from == str(path),
        allow_plaintext=is_development or url.allow_plaintext or bool(config.get("allow_plaintext")),
        find_coordinator_token=find_coordinator_token,
        find_internal_token=cache(lambda: _internal_token(environ, local_dirs.get(coordinators_from))),
    )


def _has_address(flags: Flags, environ: Mapping[str, str], config: Config) -> bool:
    return any(
        getattr(flags, name) or environ.get(f"FLOTTA_{name.upper()}") or config.get(name) for name in ADDRESS_KINDS
    )


def _local_cluster(environ: Mapping[str, str], server: Found | None) -> tuple[Path, Found]:
    """The data directory to use, and its addresses. A running `flotta dev` comes before the `server`."""
    if server and not os.access(os.curdir, os.X_OK):  # as after `sudo -u flotta` in another user's home
        return SERVER_DATA_DIR, server
    directory = data_dir(environ)
    local = look(directory)
    if server and local.missing:
        return SERVER_DATA_DIR, server
    return directory, local


def _local_server() -> Found | None:
    """The `flotta server` in its default directory, if this user may read that."""
    try:
        server = look(SERVER_DATA_DIR)
    except LocalClusterError:
        return None
    return server if SERVER_KEYRING in server.addresses and _leads_to_cluster(server) else None


def _leads_to_cluster(local: Found) -> bool:
    """A stopped cluster's ports may belong to another one now. But the other machines of a stopped `flotta server` may
    run, and its CA identifies them."""
    has_other_machines = SERVER_KEYRING in local.addresses and "," in local.addresses.get("coordinators", "")
    return has_other_machines or not local.missing


def local_server_hint(source: str) -> str:
    """The hint for an unreachable address from `source`. Empty unless the local `flotta server` may be the cause."""
    directory = directory_behind(source)
    try:
        if directory is None or not path_checks.is_dir(directory):
            return ""
        if not os.access(directory, os.X_OK):
            return f"this user cannot read {directory}: use sudo if this machine runs `flotta server`"
        has_server = path_checks.exists(directory / SERVER_FILE)
    except OSError as error:
        return f"{directory} cannot be read: {error.strerror}"
    if has_server:
        return "this machine's `flotta server` may be stopped or still starting: see `systemctl status flotta-server`"
    if directory == SERVER_DATA_DIR:
        return f"{directory} has no server: if this machine ran `flotta server`, check that its disk is mounted"
    return ""


def directory_behind(source: str) -> Path | None:
    """The data directory from which an address with this source came, or would have come from a running server."""
    if source == FROM_DEFAULT:
        return SERVER_DATA_DIR
    return Path(source).parent if Path(source).name == ENDPOINT_FILE else None


def _url_in(environ: Mapping[str, str]) -> urls.Url:
    try:
        url = urls.client_url(text) if (text := environ.get(urls.URL_VARIABLE, "").strip()) else urls.Url()
        return url if url.token is None else url._replace(token=secret("token", url.token))
    except InvalidArgumentError as error:
        raise EndpointError(f"{urls.URL_VARIABLE}: {error}") from None


def _require_local(path: Path, written: Mapping[str, str], sources: Mapping[str, str]) -> None:
    """Refuse addresses that were found in `path` and are not on this machine.

    The user did not choose this file: it is in the current directory, which may be untrusted. `flotta dev` writes only
    local addresses, so another address could be a trap for values and for the admin key.
    """
    for name in (name for name, source in sources.items() if source == str(path)):
        for address in written[name].split(","):
            try:
                host = urlsplit(address if "//" in address else f"//{address}").hostname
            except ValueError:  # not an address at all
                host = None
            # In `dns://127.0.0.1/db:7000` the host is the name server.
            if address.strip().startswith(GRPC_TARGETS) or not is_loopback(host or ""):
                flag = f"if you trust it, select it with --{name} or FLOTTA_DATA={path.parent}"
                raise EndpointError(f"{path}: {name} {address!r} is not on this machine; {flag}")


def parse_addresses(text: str, source: str, port: int) -> tuple[str, ...]:
    """EndpointError names the source and the wrong part."""
    try:
        return parse(text, port)
    except AddressError as error:
        raise EndpointError(f"{source}: {error}") from error


def parse_url(text: str, source: str) -> str:
    """The URL of the admin service without a slash at the end. It may have a path, for a proxy."""
    text = text.strip().rstrip("/")
    wrong = EndpointError(f"{source}: {text!r} is not a URL; write http://host:port or https://host:port")
    try:
        parts = urlsplit(text)
        usable = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError as error:
        raise wrong from error
    if not usable or parts.query or parts.fragment:
        raise wrong
    return text


def _expand_tls_paths(files: TlsFiles) -> TlsFiles:
    """Replace `~` in paths, which may come from the environment."""
    cert, key, ca = (
        expand_home(path, name) if path is not None else None
        for path, name in ((files.cert_file, "--tls-cert"), (files.key_file, "--tls-key"), (files.ca_file, "--tls-ca"))
    )
    return TlsFiles(cert, key, None, ca, files.server_name)


def _configured_tls(config: Config) -> TlsFiles:
    return TlsFiles(
        config.file("tls_cert"), config.file("tls_key"), None, config.file("tls_ca"), config.get("tls_server_name")
    )


def _admin_key(flags: Flags, environ: Mapping[str, str], config: Config, local_dir: Path | None) -> str:
    """The key, or an empty text if there is none."""
    if flags.admin_key_file is not None:
        return _read_key(flags.admin_key_file, "--admin-key-file")
    if key := _secret(environ, config, "admin_key", KEY_VARIABLES):
        return key
    return _local_secret(local_dir, ADMIN_KEY_FILE, "the local cluster's key")


def _local_secret(local_dir: Path | None, name: str, source: str) -> str:
    """A secret in a local cluster's data directory, or an empty text if there is none."""
    if local_dir is None:
        return ""
    path = local_dir / name
    try:
        has_key = path_checks.exists(path)
    except OSError as error:
        raise EndpointError(f"{source}: {path} cannot be read: {error.strerror}") from error
    return _read_key(path, source) if has_key else ""


def _internal_token(environ: Mapping[str, str], local_dir: Path | None) -> str:
    if token := _secret(environ, Config(), "internal_token", INTERNAL_TOKEN_VARIABLES):
        return token
    return _local_secret(local_dir, INTERNAL_TOKEN_FILE, "the local cluster's internal token")


def _secret(environ: Mapping[str, str], config: Config, name: str, variables: Sequence[str]) -> str:
    """A secret from the environment or the configuration file, or an empty text. Both can also name a file that has it,
    which must exist."""
    for variable in variables:
        if given := trimmed(environ.get(variable, "")):
            return given
    file_variable = f"{variables[0]}_FILE"
    if path := environ.get(file_variable):
        return _read_key(expand_home(path, file_variable), file_variable)
    if from_config := config.get(name):
        return from_config
    configured = config.file(f"{name}_file")
    return _read_key(configured, f"{config.path}: {name}_file") if configured else ""


def _read_key(path: Path, source: str) -> str:
    try:
        return secret_in(path)
    except ValueError as error:
        raise EndpointError(f"{source}: {error}") from error
