"""Warns about certificates that expire soon. Clients use it, too.

An expired certificate can stop a whole cluster at once, without any earlier symptom.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from flotta_runtime.tls.certificate_dates import Certificate, certificates_in, date_text
from flotta_runtime.tls.process_tls import TlsContent

WARN_S: Final = 28 * 86_400
"""Time to replace a certificate. Automatic renewal happens a month before the end, and in the last third of the
lifetime of certificates made for days or weeks."""
LAST_PART: Final = 1 / 3
CA_CERTIFICATES_MAX: Final = 20
"""A file with more CAs is the system's list of all public ones. Of these, only those that signed our
certificate are in use."""


class UsedCertificate(NamedTuple):
    """A certificate, and the settings whose files contain it."""

    settings: tuple[str, ...]
    certificate: Certificate
    is_own: bool  # it names this process; all others are those of CAs


def used_certificates(content: TlsContent, prefix: str = "") -> list[UsedCertificate]:
    """Our certificate chain, and the CAs that we trust. Of several trusted certificates of a CA, only
    the one that ends last counts, because it renewed the others. `prefix` starts the names of the settings."""
    chain = certificates_in(content.cert)
    in_chain = [
        UsedCertificate((f"{prefix}tls_cert_file",), certificate, is_own=n == 0) for n, certificate in enumerate(chain)
    ]
    issuers = {certificate.issuer for certificate in chain}
    authorities: dict[bytes, UsedCertificate] = {}
    for setting, pem in (
        (f"{prefix}tls_client_ca_file", content.client_ca),
        (f"{prefix}tls_credential_ca_file", content.credential_ca),
        (f"{prefix}tls_ca_file", content.ca),
    ):
        there = certificates_in(pem)
        if len(there) > CA_CERTIFICATES_MAX:
            there = [certificate for certificate in there if certificate.subject in issuers]
        for certificate in there:
            known = authorities.get(certificate.subject)
            settings = () if known is None else known.settings
            settings = settings if setting in settings else (*settings, setting)
            last = certificate if known is None or known.certificate.ends_s < certificate.ends_s else known.certificate
            authorities[certificate.subject] = UsedCertificate(settings, last, is_own=False)
    return [*in_chain, *authorities.values()]


class CertificateWarnings(NamedTuple):
    """Warnings about all certificates in use; empty if there are none."""

    problem: str = ""
    """Certificates that are not valid now, or that have less than `WARN_S` and less than `LAST_PART` of their lifetime
    left."""
    remark: str = ""
    """Certificates that end within weeks because they were made for a short time."""


def warnings(certificates: Iterable[UsedCertificate], now_s: float) -> CertificateWarnings:
    problems = []
    remarks = []
    for settings, certificate, is_own in certificates:
        files = " and ".join(settings)
        ends = date_text(certificate.ends_s)
        if is_own:
            what = f"its certificate ({files})"
            advice = "replace the file; no restart is needed"
        else:
            what = f"the CA certificate {certificate.name!r} ({files})"
            advice = "replace it and what it has signed, or take it out of the file if nothing needs it"
        left_s = certificate.ends_s - now_s
        if left_s <= 0:
            problems.append(f"{what} expired on {ends}, and others refuse connections: {advice}")
        elif certificate.begins_s > now_s:
            problems.append(f"{what} is not valid before {date_text(certificate.begins_s)}: {advice}, or set the clock")
        elif left_s < min(WARN_S, (certificate.ends_s - certificate.begins_s) * LAST_PART):
            problems.append(f"{what} expires on {ends}, and others refuse connections from then on: {advice}")
        elif left_s < WARN_S:
            remarks.append(f"{what} expires on {ends}: make sure that it is replaced by then")
    return CertificateWarnings("; ".join(problems), "; ".join(remarks))
