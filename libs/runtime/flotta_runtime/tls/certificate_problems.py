"""Finds the certificate whose dates make a connection fail: the other side's, a CA's, or our own.

TLS libraries only report "certificate has expired". If that is about the other side, a second connection asks it for
its certificate, to name the date, and sends nothing.
"""

from __future__ import annotations

import socket
import ssl
import time
from collections.abc import Iterable

from flotta_runtime import library_errors
from flotta_runtime.tls.certificate_dates import Certificate, certificates_in, date_text, read_certificate
from flotta_runtime.tls.process_tls import Tls

LOOK_S = 1.0  # to connect to each address of a name, and again for the TLS handshake
CLUSTER_CA_PREFIX = "Flotta CA "  # of the name of each CA that `flotta server` creates


def certificate_problem(tls: Tls | None, address: str, details: str) -> str:
    """A sentence that names the certificate and its date, as far as these are found; empty if no certificate is known
    to be the reason. `details`: the TLS library's message about the connection to `address`. May block for some
    seconds."""
    if library_errors.outdated_certificate_words(details):
        return _of_the_other(tls, address, details)
    may_refuse_ours = library_errors.is_refused_in_handshake(details) or library_errors.is_certificate_alert(details)
    if tls is not None and tls.content.cert and may_refuse_ours:
        return _of_ours(tls, address, details)
    return ""


def outdated_certificate_at(address: str) -> str:
    """A sentence about the certificate of a process if its dates explain why the process does not answer. Empty if the
    certificate is valid, or if none is shown. May block for some seconds."""
    shown = peer_certificate(address)
    reason = "" if shown is None else date_problem(shown, time.time())
    return f"the certificate of {address} {reason}" if reason else ""


def other_cluster_ca(tls: Tls, address: str) -> str:
    """The name of the CA behind a process's certificate, if both it and a trusted one were created by `flotta server`,
    and they differ. Otherwise empty. The name is not verified. May block for some seconds."""
    trusted = {ca.name for ca in certificates_in(tls.content.ca) if ca.name.startswith(CLUSTER_CA_PREFIX)}
    shown = peer_certificate(address) if trusted else None
    name = "" if shown is None else shown.issuer_name
    return name if name.startswith(CLUSTER_CA_PREFIX) and name not in trusted else ""


def date_problem(certificate: Certificate, now_s: float) -> str:
    """Why the certificate is not valid at this time, such as `expired on …`; empty if it is."""
    if certificate.ends_s <= now_s:
        return f"expired on {date_text(certificate.ends_s)}"
    return f"is not valid before {date_text(certificate.begins_s)}" if certificate.begins_s > now_s else ""


def _of_the_other(tls: Tls | None, address: str, details: str) -> str:
    now_s = time.time()
    shown = peer_certificate(address)
    if shown is not None and (reason := date_problem(shown, now_s)):
        return f"the certificate of {address} {reason}"
    authorities = [] if tls is None else certificates_in(tls.content.ca)
    if shown is not None and any(certificate.subject == shown.issuer for certificate in authorities):
        authorities = [certificate for certificate in authorities if certificate.subject == shown.issuer]
    if tls is not None and (reason := _first_outdated(authorities, now_s)):
        return f"{reason}; it is in tls_ca_file {tls.files.ca_file}, and {address} has a certificate signed by it"
    return f"{address} is refused: a {library_errors.outdated_certificate_words(details)}"


def _of_ours(tls: Tls, address: str, details: str) -> str:
    now_s = time.time()
    chain = certificates_in(tls.content.cert)
    if not chain and library_errors.is_expiry_alert(details):
        return f"{address} refuses the dates of our own certificate, tls_cert_file {tls.files.cert_file}"
    for certificate in chain:
        if reason := date_problem(certificate, now_s):
            return f"our own certificate, tls_cert_file {tls.files.cert_file}, {reason}"
    issuers = {certificate.issuer for certificate in chain}
    signers = (authority for authority in certificates_in(tls.content.ca) if authority.subject in issuers)
    reason = _first_outdated(signers, now_s)
    return f"{reason}; it has signed our own certificate, tls_cert_file {tls.files.cert_file}" if reason else ""


def _first_outdated(authorities: Iterable[Certificate], now_s: float) -> str:
    reasons = ((certificate, date_problem(certificate, now_s)) for certificate in authorities)
    return next((f"the CA certificate {certificate.name!r} {reason}" for certificate, reason in reasons if reason), "")


def peer_certificate(address: str) -> Certificate | None:
    """None if the peer presents none that can be read."""
    der = presented_certificate(address)
    return None if der is None else read_certificate(der)


def presented_certificate(address: str) -> bytes | None:
    """The certificate that the peer presents, trusted or not, as DER; None if it presents none."""
    host, _, port = address.rpartition(":")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # safe, since nothing is sent
    context.set_alpn_protocols(["h2", "http/1.1"])
    try:
        with (
            socket.create_connection((host.strip("[]"), int(port)), LOOK_S) as plain,
            context.wrap_socket(plain) as secured,
        ):
            return secured.getpeercert(binary_form=True)
    except (OSError, ValueError):
        return None
