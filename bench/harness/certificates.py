"""A CA, and a server's certificate for loopback, as `flotta server` makes them."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from flotta_server.certificates import create_ca, issue


class Certificates(NamedTuple):
    ca: Path
    cert: Path
    key: Path

    def flotta_variables(self) -> dict[str, str]:
        """With these, all connections of a cluster use TLS, including those between its processes."""
        return {
            "FLOTTA_TLS_CA_FILE": str(self.ca),
            "FLOTTA_TLS_CERT_FILE": str(self.cert),
            "FLOTTA_TLS_KEY_FILE": str(self.key),
        }


def make_certificates(folder: Path) -> Certificates:
    folder.mkdir(parents=True)
    now = datetime.now(UTC)
    ca = create_ca("bench", now)
    files = Certificates(folder / "ca.pem", folder / "server.pem", folder / "server.pem")
    files.ca.write_text(ca.certificate)
    files.cert.write_bytes(issue(ca, ["127.0.0.1"], now))
    files.key.chmod(0o600)  # PostgreSQL refuses a key that others can read
    return files
