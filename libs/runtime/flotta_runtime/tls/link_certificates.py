"""Finds certificates that native links refuse, even if a trusted authority signed them.

Links use rustls, which is stricter than gRPC: a certificate of an authority cannot identify a server, a common name is
no host name, and a listed purpose must fit. A storage node or coordinator with such a certificate would run without
ever finding a leader, so it does not start. Gateways do not check theirs: they start, and storage nodes that require
certificates of clients may refuse their links.
"""

from __future__ import annotations

from contextlib import suppress

from flotta_runtime.tls.certificate_dates import certificate_ders, der_elements

_BASIC_CONSTRAINTS, _SUBJECT_ALT_NAME, _EXTENDED_KEY_USAGE = 0x13, 0x11, 0x25  # 2.5.29.x
_PURPOSE = bytes.fromhex("06082b060105050703")  # 1.3.6.1.5.5.7.3.x
_FOR_SERVERS, _FOR_CLIENTS = _PURPOSE + b"\x01", _PURPOSE + b"\x02"
_BOOLEAN = 0x01  # the flag `critical`, which may precede the value
_CA_TRUE = b"\x01\x01\xff"


def link_objection(cert_pem: bytes, *, clients_are_asked: bool) -> str:
    """Why links refuse the extensions of a chain's first certificate; empty if they accept them. `clients_are_asked`:
    the certificate must also be valid for clients."""
    der = next(certificate_ders(cert_pem))
    if _CA_TRUE in _extension(der, _BASIC_CONSTRAINTS)[:5]:
        return "belongs to an authority (CA:TRUE); use a certificate that the authority has signed"
    if not _extension(der, _SUBJECT_ALT_NAME):
        return "names no host; it needs a subjectAltName, because common names are ignored"
    purposes = _extension(der, _EXTENDED_KEY_USAGE)
    if purposes and _FOR_SERVERS not in purposes:
        return "is not for servers; its extendedKeyUsage must have serverAuth"
    if purposes and clients_are_asked and _FOR_CLIENTS not in purposes:
        return "is not for clients, which this process is as well; its extendedKeyUsage must have clientAuth"
    return ""


def is_signed_by_one_of(chain_pem: bytes, ca_pem: bytes) -> bool:
    """Whether one of these authorities signed a certificate of the chain. A renewed authority may keep its name but not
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
