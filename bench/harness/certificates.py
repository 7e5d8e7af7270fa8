"""A CA, and a server's certificate for loopback, made with the `openssl` command."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple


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
    if not shutil.which("openssl"):
        raise SystemExit("error: openssl is not installed; run `make bench-tools`")
    folder.mkdir(parents=True)
    files = Certificates(folder / "ca.pem", folder / "server.pem", folder / "server.key")
    ca_key = folder / "ca.key"
    _make("bench-ca", files.ca, ca_key, "-addext", "keyUsage=critical,keyCertSign")
    extensions = ("-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE")
    _make("bench-server", files.cert, files.key, "-CA", files.ca, "-CAkey", ca_key, *extensions)
    return files


def _make(name: str, cert: Path, key: Path, *options: str | Path) -> None:
    command: list[str | Path] = ["openssl", "req", "-x509", "-noenc", "-days", "365", "-subj", f"/CN={name}"]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-keyout", key, "-out", cert, *options]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    if done.returncode != 0:
        raise SystemExit(f"error: openssl: {done.stderr}")
