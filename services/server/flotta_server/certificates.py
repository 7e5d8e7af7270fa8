"""Creates a cluster's CA, issues the certificates of its machines and clients, and checks those of an operator."""

from __future__ import annotations

import ipaddress
import ssl
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from flotta_runtime.config.texts import PEM_BYTES_MAX, read_limited
from flotta_runtime.errors import StartupError
from flotta_runtime.tls.certificate_problems import CLUSTER_CA_PREFIX
from flotta_runtime.tls.ssl_contexts import client_ssl_context

from flotta_server.records import CertificateAuthority, CertificateFiles

CA_VALID_FROM: Final = datetime(2020, 1, 1, tzinfo=UTC)
CA_LIFETIME: Final = timedelta(days=20 * 365)
LIFETIME: Final = timedelta(days=365)
# A clock that is ahead must not make a certificate that peers reject as not yet valid. Safari rejects one that spans
# more than 825 days, even from a private CA.
BACKDATING: Final = timedelta(days=365)
HANDSHAKE_ROUNDS: Final = 3


def create_ca(name: str, now: datetime) -> CertificateAuthority:
    _require_set_clock(now)
    key = ec.generate_private_key(ec.SECP256R1())
    subject = _name(CLUSTER_CA_PREFIX + name)
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=True,
        encipher_only=False,
        decipher_only=False,
    )
    certificate = (
        _builder(subject, subject, key, CA_VALID_FROM, now + CA_LIFETIME)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .sign(key, hashes.SHA256())
    )
    pem = certificate.public_bytes(serialization.Encoding.PEM)
    return CertificateAuthority(certificate=pem.decode(), key=_key_pem(key).decode())


def issue(ca: CertificateAuthority, names: Sequence[str], now: datetime) -> bytes:
    """A certificate and its new key in one PEM text, so that one rename replaces both."""
    purposes = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    return _issue(ca, names[0], _alternative_names(names), purposes, now)


def issue_for_client(ca: CertificateAuthority, name: str, uri: str, now: datetime) -> bytes:
    """Like `issue`. The certificate names no host and is only for clients, so it cannot pass as a machine's."""
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
    return _issue(ca, name, names, [ExtendedKeyUsageOID.CLIENT_AUTH], now)


def _issue(
    ca: CertificateAuthority,
    common_name: str,
    names: x509.SubjectAlternativeName,
    purposes: Sequence[x509.ObjectIdentifier],
    now: datetime,
) -> bytes:
    _require_set_clock(now)
    ca_key = serialization.load_pem_private_key(ca.key.encode(), password=None)
    assert isinstance(ca_key, ec.EllipticCurvePrivateKey)
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = (
        _builder(_name(common_name), _subject_of(ca), key, now - BACKDATING, now + LIFETIME)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(names, critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        .sign(ca_key, hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM) + _key_pem(key)


def needs_renewal(pem: bytes, ca: CertificateAuthority, names: Sequence[str], now: datetime) -> bool:
    try:
        certificate = x509.load_pem_x509_certificate(pem)
    except ValueError:
        return True
    if CA_VALID_FROM <= now < certificate.not_valid_before_utc:  # it was issued while the clock was far ahead
        return True
    if _alternative_names(names) not in [extension.value for extension in certificate.extensions]:
        return True
    return certificate.issuer != _subject_of(ca) or certificate.not_valid_after_utc - now < LIFETIME / 2


def check_supplied(files: CertificateFiles, host: str) -> None:
    """Shakes hands in memory, as a peer that connects to `host` would."""
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    try:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(files.cert, files.key)
        server = context.wrap_bio(to_server, to_client, server_side=True)
        ca_pem = read_limited(files.ca, PEM_BYTES_MAX).decode("ascii", "ignore").encode()
        client = client_ssl_context(ca_pem).wrap_bio(to_client, to_server, server_hostname=host)
        for side in (client, server) * HANDSHAKE_ROUNDS:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except OSError as error:
        reason = error.verify_message if isinstance(error, ssl.SSLCertVerificationError) else error
        raise StartupError(f"--tls-cert {files.cert} is not valid for {host} under {files.ca}: {reason}") from error


def _require_set_clock(now: datetime) -> None:
    if now < CA_VALID_FROM:
        raise StartupError(f"this machine's clock shows {now:%Y-%m-%d}: set it, for example with NTP")


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, start: datetime, end: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _subject_of(ca: CertificateAuthority) -> x509.Name:
    return x509.load_pem_x509_certificate(ca.certificate.encode()).subject


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text[:64])])  # the limit of X.509


def _alternative_names(names: Sequence[str]) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName([_alternative_name(name) for name in names])


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
