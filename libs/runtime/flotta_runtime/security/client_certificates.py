"""Reads the identity of a client certificate that the gRPC server has verified.

A certificate that could be a server's has no identity, because the cluster's machines present theirs as clients too.
"""

from __future__ import annotations

from base64 import b64decode
from functools import lru_cache
from typing import Final

from flotta_cluster.permissions import URI_IDENTITY

# The server adds this pair to the metadata (`native/src/peer.rs`). No client can send the name, or a value with the
# prefix.
CERTIFICATE_KEY: Final = ":certificate"
_PREFIX: Final = "\n"


def is_certificate(presented: str) -> bool:
    """Whether what a caller presents is its certificate, and not an `authorization` header."""
    return presented.startswith(_PREFIX)


@lru_cache(maxsize=1_000)
def identity_of(presented: str) -> str:
    """The certificate's only URI name or, without any, `CN=` and its only common name. Empty if it has no identity."""
    from cryptography import x509  # slow to import, and needed only with a certificate
    from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

    try:
        certificate = x509.load_der_x509_certificate(b64decode(presented.removeprefix(_PREFIX)))
        extensions = [extension.value for extension in certificate.extensions]
        common_names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    except (ValueError, TypeError, x509.DuplicateExtension, x509.InvalidVersion, x509.UnsupportedGeneralNameType):
        return ""  # `cryptography` is stricter than rustls
    names = [name for value in extensions if isinstance(value, x509.SubjectAlternativeName) for name in value]
    purposes = next((value for value in extensions if isinstance(value, x509.ExtendedKeyUsage)), None)
    is_for_servers = purposes is None or ExtendedKeyUsageOID.SERVER_AUTH in purposes
    if is_for_servers and any(isinstance(name, x509.DNSName | x509.IPAddress) for name in names):
        return ""
    if uris := [name.value for name in names if isinstance(name, x509.UniformResourceIdentifier)]:
        return uris[0] if len(uris) == 1 and URI_IDENTITY.fullmatch(uris[0]) else ""
    return f"CN={common_names[0].value!s}" if len(common_names) == 1 else ""
