"""Certificates for tests: a CA, and the certificates that it signs."""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from os import PathLike
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID
from flotta_runtime.tls.process_tls import TlsFiles


@dataclass(frozen=True)
class Pair:
    """A certificate and its key."""

    cert: Path
    key: Path


class Authority:
    """Signs certificates for loopback, under `folder`."""

    def __init__(self, folder: Path, name: str = "test-ca", *, days: int = 30) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        self.cert = folder / "ca.pem"
        self._name = _common_name(name)
        self._key = _new_key(folder / "ca.key")
        self._sign_itself(0, days)

    def sign(
        self,
        name: str,
        names: str = "DNS:localhost,IP:127.0.0.1,IP:::1",
        *,
        begins: int = 0,
        ends: int = 30,
        server_only: bool = False,
    ) -> Pair:
        """A new certificate for `name` with these subject alternative names, valid from `begins` to `ends` days after
        now. The same name again overwrites the files."""
        pair = Pair(self.folder / f"{name}.pem", self.folder / f"{name}.key")
        alternatives = x509.SubjectAlternativeName(map(_alternative_name, names.split(",")))
        builder = self._builder(_common_name(name), _new_key(pair.key), begins, ends)
        if server_only:
            builder = builder.add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        self._write(pair.cert, builder.add_extension(alternatives, critical=False))
        return pair

    def end(self) -> None:
        """Let the CA's own certificate expire yesterday. The certificates that it signed stay valid."""
        self._sign_itself(-2, -1)

    def _sign_itself(self, begins: int, ends: int) -> None:
        builder = self._builder(self._name, self._key, begins, ends)
        self._write(self.cert, builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True))

    def _builder(
        self, subject: x509.Name, key: ec.EllipticCurvePrivateKey, begins: int, ends: int
    ) -> x509.CertificateBuilder:
        now, public_key = datetime.now(UTC), key.public_key()
        return (
            x509.CertificateBuilder(self._name, subject, public_key, x509.random_serial_number())
            .not_valid_before(now + timedelta(begins, -60))
            .not_valid_after(now + timedelta(ends))
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
        )

    def _write(self, cert: Path, builder: x509.CertificateBuilder) -> None:
        cert.write_bytes(builder.sign(self._key, SHA256()).public_bytes(Encoding.PEM))

    def files(self, pair: Pair | None, *, mutual: bool = False, server_name: str | None = None) -> TlsFiles:
        """`pair` shown, this authority trusted; `mutual`: of clients too."""
        cert, key = (pair.cert, pair.key) if pair is not None else (None, None)
        return TlsFiles(cert, key, self.cert if mutual else None, self.cert, server_name)


def replace(pair: Pair, by: Pair) -> None:
    """Replace both files, one after the other, as an operator does."""
    for old, new in ((pair.cert, by.cert), (pair.key, by.key)):
        fresh = old.with_suffix(".new")
        shutil.copy(new, fresh)
        fresh.replace(old)


def settings(files: TlsFiles) -> dict[str, PathLike[str] | str]:
    """The files as fields of a service's settings."""
    fields = {
        "tls_cert_file": files.cert_file,
        "tls_key_file": files.key_file,
        "tls_client_ca_file": files.client_ca_file,
        "tls_ca_file": files.ca_file,
        "tls_server_name": files.server_name,
    }
    return {name: value for name, value in fields.items() if value is not None}


def _new_key(file: Path) -> ec.EllipticCurvePrivateKey:
    key = ec.generate_private_key(ec.SECP256R1())
    file.touch(0o600)
    file.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return key


def _common_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])


def _alternative_name(text: str) -> x509.GeneralName:
    """Parses OpenSSL's notation: `DNS:localhost`, `IP:127.0.0.1`, `URI:urn:app` or `email:app@example.org`."""
    kind, _, value = text.strip().partition(":")
    if kind == "DNS":
        return x509.DNSName(value)
    if kind == "IP":
        return x509.IPAddress(ip_address(value))
    if kind == "URI":
        return x509.UniformResourceIdentifier(value)
    if kind == "email":
        return x509.RFC822Name(value)
    raise ValueError(f"{text!r} is of no known kind")
