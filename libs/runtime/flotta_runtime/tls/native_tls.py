"""TLS settings for the native code. They follow the current contents of the files (`Tls.refresh`).

Links use rustls, which is stricter than gRPC: a CA certificate cannot identify a server, a common name is not a host
name, and a listed purpose must fit. A storage node or coordinator with such a certificate would run without ever
finding a leader, so it does not start. Gateways and admin services start with any; see `client_usage.py`.
"""

from __future__ import annotations

from contextlib import suppress
from weakref import WeakKeyDictionary

import flotta_native

from flotta_runtime.errors import StartupError
from flotta_runtime.tls.certificate_dates import certificate_ders, der_elements
from flotta_runtime.tls.process_tls import Tls, TlsContent

_BASIC_CONSTRAINTS, _SUBJECT_ALT_NAME, _EXTENDED_KEY_USAGE = 0x13, 0x11, 0x25  # 2.5.29.x
_PURPOSE = bytes.fromhex("06082b060105050703")  # 1.3.6.1.5.5.7.3.x
_FOR_SERVERS = _PURPOSE + b"\x01"
_FOR_CLIENTS = _PURPOSE + b"\x02"
_BOOLEAN = 0x01  # the flag `critical`, which may precede the value
_CA_TRUE = b"\x01\x01\xff"

_clients: WeakKeyDictionary[Tls, flotta_native.ClientTls] = WeakKeyDictionary()


def server_tls(tls: Tls | None) -> flotta_native.ServerTls | None:
    """For a native port; None without TLS."""
    if tls is None or not tls.serves:
        return None
    content = tls.content
    try:
        made = flotta_native.ServerTls(content.cert, content.key, content.client_ca or None, optional=tls.is_optional)
    except ValueError as error:
        raise StartupError(f"tls_cert_file {tls.files.cert_file} cannot be used: {error}") from error

    def replace(new: TlsContent) -> None:
        made.replace(new.cert, new.key, new.client_ca or None)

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
    """For links to other processes; None without TLS. Always the same object for the same `tls`."""
    if tls is None or not tls.dials:
        return None
    found = _clients.get(tls)
    if found is None:
        content = tls.content
        try:
            found = flotta_native.ClientTls(
                content.ca, content.cert or None, content.key or None, tls.files.server_name
            )
        except ValueError as error:
            raise StartupError(f"tls_ca_file {tls.files.ca_file} cannot be used: {error}") from error
        made = _clients[tls] = found

        def replace(new: TlsContent) -> None:
            made.replace(new.ca, new.cert or None, new.key or None)

        tls.on_change(replace)
    return found


def lacks_client_usage(cert_pem: bytes) -> bool:
    """Whether a chain's first certificate lists its purposes, without clientAuth."""
    purposes = _extension(next(certificate_ders(cert_pem), b""), _EXTENDED_KEY_USAGE)
    return bool(purposes) and _FOR_CLIENTS not in purposes


def _link_objection(cert_pem: bytes, *, clients_are_asked: bool) -> str:
    """Why links refuse the extensions of a chain's first certificate; empty if they accept them. `clients_are_asked`:
    the certificate must also be valid for clients."""
    der = next(certificate_ders(cert_pem))
    if _CA_TRUE in _extension(der, _BASIC_CONSTRAINTS)[:5]:
        return "is a CA certificate (CA:TRUE); use a certificate signed by that CA"
    if not _extension(der, _SUBJECT_ALT_NAME):
        return "names no host; it needs a subjectAltName, because common names are ignored"
    purposes = _extension(der, _EXTENDED_KEY_USAGE)
    if purposes and _FOR_SERVERS not in purposes:
        return "is not for servers; its extendedKeyUsage must have serverAuth"
    if clients_are_asked and lacks_client_usage(cert_pem):
        return "is not for clients, which this process is as well; its extendedKeyUsage must have clientAuth"
    return ""


def _is_signed_by_one_of(chain_pem: bytes, ca_pem: bytes) -> bool:
    """Whether one of these CAs signed a certificate of the chain. A renewed CA may keep its name but not
    its key; with the old certificate its signatures look wrong."""
    from cryptography import x509  # slow to import, and rarely needed
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

    authorities = x509.load_pem_x509_certificates(ca_pem)
    for one in x509.load_pem_x509_certificates(chain_pem):
        for authority in authorities:
            with suppress(ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
                one.verify_directly_issued_by(authority)
                return True
    return False


def _extension(der: bytes, number: int) -> bytes:
    """The value of an extension; empty if there is none."""
    _, found, rest = der.partition(bytes((0x06, 0x03, 0x55, 0x1D, number)))
    return next((content for tag, content in der_elements(rest) if tag != _BOOLEAN), b"") if found else b""
