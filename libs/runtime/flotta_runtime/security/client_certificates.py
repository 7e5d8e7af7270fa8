"""Reads the identity of a client certificate that the gRPC server has verified.

A certificate that could be a server's has no identity, because the cluster's machines present theirs as clients too.
"""

from __future__ import annotations

from base64 import b64decode
from functools import lru_cache
from typing import Final, NamedTuple

from flotta_cluster.permissions import URI_IDENTITY

# The server adds this pair to the metadata (`native/src/peer.rs`). No client can send the name, or a value with the
# prefix.
CERTIFICATE_KEY: Final = ":certificate"
_PREFIX: Final = "\n"


def is_certificate(presented: str) -> bool:
    """Whether what a caller presents is its certificate, and not an `authorization` header."""
    return presented.startswith(_PREFIX)


class Subject(NamedTuple):
    """Whom a certificate names, and until when."""

    identity: str  # its only URI name or, without any, `CN=` and its only common name; empty if it has none
    end_ms: int  # since the epoch


def identity_of(presented: str, wall_ms: int) -> str:
    """Empty if the certificate has no identity, or has expired: a connection can outlast it."""
    identity, end_ms = subject_of(presented)
    return identity if wall_ms < end_ms else ""


@lru_cache(maxsize=1_000)
def subject_of(presented: str) -> Subject:
    from cryptography import x509  # slow to import, and needed only with a certificate
    from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

    try:
        certificate = x509.load_der_x509_certificate(b64decode(presented.removeprefix(_PREFIX)))
        extensions = [extension.value for extension in certificate.extensions]
        common_names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        end_ms = (int(certificate.not_valid_after_utc.timestamp()) + 1) * 1000  # its last second counts
    except (ValueError, TypeError, x509.DuplicateExtension, x509.InvalidVersion, x509.UnsupportedGeneralNameType):
        return Subject("", 0)  # `cryptography` is stricter than rustls
    names = [name for value in extensions if isinstance(value, x509.SubjectAlternativeName) for name in value]
    purposes = next((value for value in extensions if isinstance(value, x509.ExtendedKeyUsage)), None)
    is_for_servers = purposes is None or ExtendedKeyUsageOID.SERVER_AUTH in purposes
    if is_for_servers and any(isinstance(name, x509.DNSName | x509.IPAddress) for name in names):
        return Subject("", end_ms)
    if uris := [name.value for name in names if isinstance(name, x509.UniformResourceIdentifier)]:
        return Subject(uris[0] if len(uris) == 1 and URI_IDENTITY.fullmatch(uris[0]) else "", end_ms)
    return Subject(f"CN={common_names[0].value!s}" if len(common_names) == 1 else "", end_ms)
