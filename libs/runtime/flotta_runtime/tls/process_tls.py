"""TLS of one process: its files, their active content, and reloading.

Servers, channels and the command line use it. It needs only the standard library, so that the SDK can use it
on a bare install. `ssl` and `pathlib` are imported on first use, which saves a client without TLS megabytes of memory.

Invariants:
- Only validated content becomes active: certificates and keys can be parsed, and belong together.
- A replacement that fails the check changes nothing. It is reported once, after a second check, because certificate and
  key are rarely replaced at the same moment.
- Existing connections stay as they are. New ones use the active content, except those of older grpcio channels.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from os import PathLike
from typing import TYPE_CHECKING, Literal

from flotta_runtime import library_errors, path_checks
from flotta_runtime.config.texts import PEM_BYTES_MAX, read_limited
from flotta_runtime.tls.plaintext_clients import PlaintextClients
from flotta_runtime.tls.tls_files import WINDOWS_ROOTS
from flotta_runtime.tls.tls_files import TlsError as TlsError
from flotta_runtime.tls.tls_files import TlsFiles as TlsFiles

if TYPE_CHECKING:
    import ssl

TlsMode = Literal["allow", "prefer", "require"]
"""The steps of turning TLS on in a running cluster. Processes that are at most one step apart reach each other."""

_READS_MAX = 5


@dataclass(frozen=True, slots=True)
class TlsContent:
    """The content of a process's TLS files; b"" for a file that is not set."""

    cert: bytes = b""
    key: bytes = b""
    client_ca: bytes = b""
    ca: bytes = b""
    credential_ca: bytes = b""


@dataclass(frozen=True, slots=True)
class CheckedTls:
    """Checked content, and the contexts for an asyncio server and for HTTP/2 clients, made from the same bytes."""

    content: TlsContent
    context: ssl.SSLContext | None
    client_context: ssl.SSLContext | None


def load(files: TlsFiles) -> CheckedTls:
    """Read and check all files. TlsError names the wrong setting."""
    if files.key_file is not None and files.cert_file is None:
        raise TlsError("tls_cert_file is missing: tls_key_file has no effect without it")
    if files.cert_file is not None and files.key_file is None:
        raise TlsError("tls_key_file is missing: tls_cert_file has no effect without it")
    if files.client_ca_file is not None and files.cert_file is None:
        raise TlsError("tls_cert_file is missing: tls_client_ca_file needs a port that uses TLS")
    if files.credential_ca_file is not None and files.cert_file is None:
        raise TlsError("tls_cert_file is missing: tls_credential_ca_file needs a port that uses TLS")
    if files.credential_ca_file is not None and files.client_ca_file is not None:
        raise TlsError("tls_credential_ca_file cannot be combined with tls_client_ca_file, which has its effect too")
    if files.server_name is not None and files.ca_file is None:
        raise TlsError("tls_ca_file is missing: tls_server_name has no effect without it")
    content = _read(files)
    for _ in range(_READS_MAX):
        context = _check(files, content)  # reads the files itself, so their content is compared again
        client_context = _client_context(files, content) if content.ca else None
        again = _read(files)
        if again == content:
            return CheckedTls(content, context, client_context)
        content = again
    raise TlsError("the TLS files keep changing; replace them once, and start again")


@dataclass(frozen=True, slots=True)
class TlsChange:
    """Replaced files: their content, or why it cannot be used."""

    signature: object
    loaded: CheckedTls | None
    error: str = ""


class Tls:
    """The TLS of one process. Raises TlsError if its files cannot be used."""

    def __init__(self, files: TlsFiles, mode: TlsMode = "require") -> None:
        self.files = files
        self.mode = mode
        self.plaintext_clients = PlaintextClients()
        self._seen: object = files.signature()  # before the files are read, so that no replacement is missed
        self._loaded = load(files)
        self.generation = 0
        self._doubt = ""
        self.rejection = ""  # why the files on disk cannot be used, from its report until they can
        self._takers: list[Callable[[TlsContent], object]] = []

    def __reduce__(self) -> tuple[type[Tls], tuple[TlsFiles, TlsMode]]:
        """Another process that gets this object reads the files itself."""
        return Tls, (self.files, self.mode)

    @property
    def content(self) -> TlsContent:
        """The content in force."""
        return self._loaded.content

    @property
    def serves(self) -> bool:
        """Whether ports use TLS."""
        return bool(self.content.cert)

    @property
    def dials(self) -> bool:
        """Whether connections to other processes use TLS."""
        return bool(self.content.ca) and self.mode != "allow"

    @property
    def is_optional(self) -> bool:
        """Whether ports use TLS, but also accept connections without it."""
        return self.serves and self.mode != "require"

    def on_change(self, take: Callable[[TlsContent], object]) -> None:
        """Call `take` with each new content before it comes into force. A ValueError refuses the content. Functions
        that have taken it already are then called with the old one."""
        self._takers.append(take)

    def refresh(self) -> bool:
        """Read replaced files, and apply them."""
        return self.apply(self.read_changes())

    def read_changes(self) -> TlsChange | None:
        """Read the files if they were replaced. Cheap while nothing changes. Blocks, and may run in any thread."""
        signature = self.files.signature()
        if signature == self._seen:
            return None
        try:
            return TlsChange(signature, load(self.files))
        except ValueError as error:
            return TlsChange(signature, None, str(error))

    def apply(self, change: TlsChange | None) -> bool:
        """True if this has put new content into force. Raises TlsError once for a replacement that cannot be used."""
        if change is None:
            doubt, self._doubt = self._doubt, ""
            if doubt:
                self.rejection = doubt
                raise TlsError(doubt)
            return False
        self._seen = change.signature
        self._doubt = change.error
        loaded = change.loaded
        if loaded is None:
            return False
        if loaded.content == self.content:
            self.rejection = ""
            return False
        taken: list[Callable[[TlsContent], object]] = []
        try:
            for take in self._takers:
                take(loaded.content)
                taken.append(take)
        except ValueError as error:
            for take in taken:
                with suppress(ValueError):  # a check may refuse the old content by now
                    take(self.content)
            self._doubt = str(error)
            return False
        self._loaded = loaded
        self.rejection = ""
        self.generation += 1
        return True

    def server_context(self) -> ssl.SSLContext:
        """For an asyncio port. Each new connection uses the content in force."""
        import ssl

        from flotta_runtime.tls.ssl_contexts import CurrentContext

        made = CurrentContext(ssl.PROTOCOL_TLS_SERVER)
        made.find = lambda: self._loaded.context
        return made

    def client_context(self) -> ssl.SSLContext:
        """For an HTTP/2 connection that trusts `tls_ca_file` and presents our certificate, if there is one. It reads no
        file, so it also works after the files were removed or privileges were dropped."""
        if (context := self._loaded.client_context) is None:
            raise TlsError("tls_ca_file is missing: connections use TLS only with a CA to trust")
        return context


def _client_context(files: TlsFiles, content: TlsContent) -> ssl.SSLContext:
    import ssl

    from flotta_runtime.tls.ssl_contexts import client_ssl_context

    context = client_ssl_context(content.ca)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["h2"])
    if files.cert_file is not None:
        try:
            context.load_cert_chain(files.cert_file, files.key_file)
        except OSError as error:
            raise TlsError(f"tls_cert_file {files.cert_file} cannot be used now: {error}") from error
    return context


def client_tls(files: TlsFiles | None) -> Tls | None:
    """For a process that only connects. None without files: its connections are not encrypted then. Raises TlsError
    also for files that would not encrypt them."""
    if not files:
        return None
    if files.ca_file is None:
        raise TlsError("tls_ca_file is missing: connections use TLS only with a CA to trust")
    return Tls(files)


def tls_hint(tls: Tls | None, details: str) -> str:
    """A possible reason why a connection failed during the TLS handshake, to add to grpc's message; often empty."""
    if not library_errors.is_refused_in_handshake(details):
        return ""
    if tls is None or not tls.content.ca:
        return "; does it require TLS? (tls_ca_file is not set)"
    if not tls.dials:
        return "; does it require TLS? (tls_mode is allow)"
    if not tls.content.cert:
        return "; does it require a client certificate? (tls_cert_file is not set)"
    return "; does it use TLS, and trust the CA that signed our tls_cert_file?"


def _read(files: TlsFiles) -> TlsContent:
    return TlsContent(
        cert=_read_one("tls_cert_file", files.cert_file, b"-----BEGIN CERTIFICATE-----", "certificate"),
        key=_read_one("tls_key_file", files.key_file, b"PRIVATE KEY-----", "private key"),
        client_ca=_read_one("tls_client_ca_file", files.client_ca_file, b"-----BEGIN CERTIFICATE-----", "certificate"),
        ca=_read_one("tls_ca_file", files.ca_file, b"-----BEGIN CERTIFICATE-----", "certificate"),
        credential_ca=_read_one(
            "tls_credential_ca_file", files.credential_ca_file, b"-----BEGIN CERTIFICATE-----", "certificate"
        ),
    )


def _read_one(setting: str, path: str | PathLike[str] | None, sign: bytes, what: str) -> bytes:
    if path is None:
        return b""
    if sys.platform == "win32" and path == WINDOWS_ROOTS:
        from flotta_runtime.tls.ssl_contexts import windows_roots

        return windows_roots()
    from pathlib import Path

    try:
        # In a CA directory, OpenSSL trusts only the names that `openssl rehash` creates.
        hashed = Path(path).glob("[0-9a-f]" * 8 + ".[0-9]*") if setting == "tls_ca_file" else ()
        files = sorted(filter(path_checks.is_file, hashed)) or [Path(path)]
        content = b"\n".join(read_limited(file, PEM_BYTES_MAX) for file in files)
    except OSError as error:
        raise TlsError(f"{setting} {path} cannot be read: {error.strerror or error}") from error
    if sign not in content:
        raise TlsError(f"{setting} {path} holds no {what} in PEM form")
    if b"ENCRYPTED" in content:
        raise TlsError(f"{setting} {path} is protected by a passphrase; give the key without one")
    # Comments in bundles have any characters, and editors add byte order marks. ssl refuses both.
    return content.decode("ascii", "ignore").encode("ascii")


def _check(files: TlsFiles, content: TlsContent) -> ssl.SSLContext | None:
    """Raises TlsError unless everything can be used. Returns the context of a server, if this process has a
    certificate."""
    import ssl

    from flotta_runtime.tls.ssl_contexts import set_verify_flags

    for setting, path, pem in (
        ("tls_client_ca_file", files.client_ca_file, content.client_ca),
        ("tls_ca_file", files.ca_file, content.ca),
        ("tls_credential_ca_file", files.credential_ca_file, content.credential_ca),
    ):
        if pem:
            try:
                ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem.decode("ascii", "replace"))
            except ssl.SSLError as error:
                raise TlsError(f"{setting} {path} cannot be used: {_reason(error)}") from error
    if files.cert_file is None:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if content.client_ca:
        context.load_verify_locations(cadata=content.client_ca.decode("ascii", "replace"))
        context.verify_mode = ssl.CERT_REQUIRED
        set_verify_flags(context)
    try:
        context.load_cert_chain(files.cert_file, files.key_file)
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            raise TlsError(
                f"tls_key_file {files.key_file} is not the key of tls_cert_file {files.cert_file}"
            ) from error
        raise TlsError(
            f"tls_cert_file {files.cert_file} and tls_key_file {files.key_file} cannot be used: {_reason(error)}"
        ) from error
    except OSError as error:
        raise TlsError(f"tls_cert_file {files.cert_file} cannot be read: {error.strerror or error}") from error
    return context


def _reason(error: ssl.SSLError) -> str:
    return str(error.reason or error).lower().replace("_", " ")
