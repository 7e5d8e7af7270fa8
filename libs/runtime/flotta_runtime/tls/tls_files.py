"""The files that a process uses for TLS. `process_tls.py` reads them; it takes longer to import."""

from __future__ import annotations

import os
from dataclasses import dataclass


class TlsError(ValueError):
    """The files cannot be used. The text is one sentence that names the setting."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Paths to PEM files. If none is set, TLS is off."""

    cert_file: str | os.PathLike[str] | None = None
    """This process's certificate chain, used for its TLS ports and its outgoing connections."""
    key_file: str | os.PathLike[str] | None = None
    client_ca_file: str | os.PathLike[str] | None = None
    """If set, clients of TLS ports must present a certificate signed by one of these CAs."""
    ca_file: str | os.PathLike[str] | None = None
    """If set, outgoing connections use TLS, and the server's certificate must be signed by one of these CAs."""
    server_name: str | None = None
    """The name to expect in servers' certificates, instead of the host in their address."""
    credential_ca_file: str | os.PathLike[str] | None = None
    """Like `client_ca_file`, but clients of gRPC ports may also connect without such a certificate."""

    def __bool__(self) -> bool:
        return any(path is not None for path in self._paths()) or self.server_name is not None

    def _paths(self) -> tuple[str | os.PathLike[str] | None, ...]:
        return (self.cert_file, self.key_file, self.client_ca_file, self.ca_file, self.credential_ca_file)

    def signature(self) -> tuple[object, ...]:
        """Changes when a file changes. Costs one stat per file."""
        return tuple(_stamp(path) for path in self._paths())


NO_TLS = TlsFiles()
WINDOWS_ROOTS = "<Windows root store>"  # as `ca_file`; no file can have this name there


def _stamp(path: str | os.PathLike[str] | None) -> object:
    if path is None:
        return None
    try:
        status = os.stat(path)
    except OSError as error:
        return error.errno
    # The last one also reveals a change to the file's permissions.
    return status.st_mtime_ns, status.st_size, status.st_ino, status.st_ctime_ns
