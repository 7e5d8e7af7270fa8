"""The files that a process uses for TLS. `tls.py` reads them; it takes longer to import."""

from __future__ import annotations

import os
from dataclasses import dataclass


class TlsError(ValueError):
    """The files cannot be used. The text is one sentence that names the setting."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Paths of the PEM files. All unset: no TLS."""

    cert_file: str | os.PathLike[str] | None = None
    """The certificate chain of this process, for its ports with TLS and for its connections."""
    key_file: str | os.PathLike[str] | None = None
    client_ca_file: str | os.PathLike[str] | None = None
    """If set, clients of ports with TLS must show a certificate that one of these authorities signed."""
    ca_file: str | os.PathLike[str] | None = None
    """If set, connections to others use TLS, and one of these authorities must have signed their certificates."""
    server_name: str | None = None
    """The name expected in others' certificates, instead of the host in their address."""

    def __bool__(self) -> bool:
        return any(path is not None for path in self._paths()) or self.server_name is not None

    def _paths(self) -> tuple[str | os.PathLike[str] | None, ...]:
        return (self.cert_file, self.key_file, self.client_ca_file, self.ca_file)

    def signature(self) -> tuple[object, ...]:
        """Changes when a file changes. Costs one stat per file."""
        return tuple(_stamp(path) for path in self._paths())


NO_TLS = TlsFiles()


def _stamp(path: str | os.PathLike[str] | None) -> object:
    if path is None:
        return None
    try:
        found = os.stat(path)
    except OSError as error:
        return error.errno
    # The last one also tells a change of the rights to read the file.
    return found.st_mtime_ns, found.st_size, found.st_ino, found.st_ctime_ns
