"""TLS settings for the native code. They follow the current contents of the files (`Tls.refresh`).

Links use rustls, which is stricter than gRPC: a CA certificate cannot identify a server, a common name is not a host
name, and a listed purpose must fit. A storage node or coordinator with such a certificate would run without ever
finding a leader, so it does not start. Gateways and admin services start with any; see `client_usage.py`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple
from weakref import WeakKeyDictionary

import flotta_native

from flotta_runtime.errors import StartupError
from flotta_runtime.tls.process_tls import Tls, TlsContent

_clients: WeakKeyDictionary[Tls, flotta_native.ClientTls] = WeakKeyDictionary()


class _Extensions(NamedTuple):
    """The purposes of a certificate. One that lists no purposes is for servers and clients."""

    is_authority: bool
    has_alternative_names: bool
    is_for_servers: bool
    is_for_clients: bool


def server_tls(tls: Tls | None) -> flotta_native.ServerTls | None:
    """The settings for a native port; None without TLS."""
    if tls is None or not tls.serves:
        return None
    content = tls.content
    try:
        made = flotta_native.ServerTls(
            content.cert,
            content.key,
            content.client_ca or content.credential_ca or None,
            optional=tls.is_optional,
            certificate_optional=bool(content.credential_ca),
        )
    except ValueError as error:
        raise StartupError(f"tls_cert_file {tls.files.cert_file} cannot be used: {error}") from error

    def replace(new: TlsContent) -> None:
        made.replace(new.cert, new.key, new.client_ca or new.credential_ca or None)

    tls.on_change(replace)
    return made


def linked_tls(tls: Tls | None) -> flotta_native.ClientTls | None:
    """Like `client_tls`, for a process that also accepts links. Raises StartupError for a certificate that its peers
    would refuse, but does not check its dates, host or CA. Such a replacement is ignored later."""
    if tls is None or not tls.serves:
        return client_tls(tls)

    def check(content: TlsContent) -> None:
        reason = _link_objection(content.cert, clients_are_asked=bool(content.client_ca))
        if not reason and content.ca:
            reason = flotta_native.chain_problem(content.cert, content.ca)
            if reason and not _is_signed_by_one_of(content.cert, content.ca):
                reason = ""  # its peers may trust another CA
        if reason:
            raise ValueError(f"tls_cert_file {tls.files.cert_file} {reason}")

    try:
        check(tls.content)
    except ValueError as error:
        raise StartupError(str(error)) from error
    tls.on_change(check)
    return client_tls(tls)


def client_tls(tls: Tls | None) -> flotta_native.ClientTls | None:
    """The settings for links to other processes; None without TLS. Always the same object for the same `tls`."""
    if tls is None or not tls.dials:
        return None
    if tls in _clients:
        return _clients[tls]
    content = tls.content
    try:
        client = flotta_native.ClientTls(content.ca, content.cert or None, content.key or None, tls.files.server_name)
    except ValueError as error:
        raise StartupError(f"tls_ca_file {tls.files.ca_file} cannot be used: {error}") from error
    _clients[tls] = client

    def replace(new: TlsContent) -> None:
        client.replace(new.ca, new.cert or None, new.key or None)

    tls.on_change(replace)
    return client


def lacks_client_usage(cert_pem: bytes) -> bool:
    """Whether a chain's first certificate lists its purposes, without clientAuth."""
    extensions = _extensions_of(cert_pem)
    return extensions is not None and not extensions.is_for_clients


def _link_objection(cert_pem: bytes, *, clients_are_asked: bool) -> str:
    """Why links refuse the extensions of a chain's first certificate; empty if they accept them. `clients_are_asked`:
    the certificate must also be valid for clients."""
    extensions = _extensions_of(cert_pem)
    if extensions is None:
        return ""
    if extensions.is_authority:
        return "is a CA certificate (CA:TRUE); use a certificate signed by that CA"
    if not extensions.has_alternative_names:
        return "names no host; it needs a subjectAltName, because common names are ignored"
    if not extensions.is_for_servers:
        return "is not for servers; its extendedKeyUsage must have serverAuth"
    if clients_are_asked and not extensions.is_for_clients:
        return "is not for clients, which this process is as well; its extendedKeyUsage must have clientAuth"
    return ""


def _is_signed_by_one_of(chain_pem: bytes, ca_pem: bytes) -> bool:
    """Whether one of these CAs signed a certificate of the chain. A renewed CA may keep its name but not
    its key; with the old certificate its signatures look wrong."""
    from cryptography import x509
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

    authorities = x509.load_pem_x509_certificates(ca_pem)
    for certificate in x509.load_pem_x509_certificates(chain_pem):
        for authority in authorities:
            with suppress(ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
                certificate.verify_directly_issued_by(authority)
                return True
    return False


def _extensions_of(chain_pem: bytes) -> _Extensions | None:
    """The extensions of a chain's first certificate. None if there is none, or `cryptography` cannot read it: that is
    stricter than rustls and OpenSSL, so it is no reason to refuse a certificate."""
    if not chain_pem:
        return None
    from cryptography import x509  # slow to import, and needed only with a certificate
    from cryptography.x509.oid import ExtendedKeyUsageOID

    try:
        extensions = x509.load_pem_x509_certificate(chain_pem).extensions
    except (ValueError, TypeError, x509.DuplicateExtension, x509.InvalidVersion, x509.UnsupportedGeneralNameType):
        return None
    values = [extension.value for extension in extensions]
    purposes = next((value for value in values if isinstance(value, x509.ExtendedKeyUsage)), None)
    return _Extensions(
        is_authority=any(isinstance(value, x509.BasicConstraints) and value.ca for value in values),
        has_alternative_names=any(isinstance(value, x509.SubjectAlternativeName) for value in values),
        is_for_servers=purposes is None or ExtendedKeyUsageOID.SERVER_AUTH in purposes,
        is_for_clients=purposes is None or ExtendedKeyUsageOID.CLIENT_AUTH in purposes,
    )
