"""Reads names and dates from certificates, with `cryptography`.

That package is slow to import, so it is loaded with the first certificate. An SDK without extras may lack it, and then
finds no certificates. Names and dates only explain and predict failures: TLS itself never depends on them.
"""

from __future__ import annotations

import os
import re
import ssl
import threading
import warnings
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from flotta_runtime import library_errors

if TYPE_CHECKING:
    from cryptography.x509 import Name

_PEM = re.compile(r"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
_NAME_CHARS_MAX = 100
_no_fork = threading.RLock()
"""Held while a certificate is read: a process that is forked during an import gets half a module."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_no_fork.acquire, after_in_parent=_no_fork.release, after_in_child=_no_fork.release)


@dataclass(frozen=True, slots=True)
class Certificate:
    """The names and dates of a certificate. Times are seconds since 1970."""

    name: str
    """The subject's common name or organisation; often empty for a server."""
    issuer_name: str
    subject: bytes
    issuer: bytes
    begins_s: float
    ends_s: float


def certificates_in(pem: bytes) -> list[Certificate]:
    """All certificates that can be read, in order. `cryptography` would refuse a whole file for one that cannot."""
    blocks = _PEM.findall(pem.decode("ascii", "replace"))
    return [certificate for certificate in map(_read_block, blocks) if certificate is not None]


def _read_block(block: str) -> Certificate | None:
    try:
        der = ssl.PEM_cert_to_DER_cert(block)
    except ValueError:  # not base64
        return None
    return read_certificate(der)


def read_certificate(der: bytes) -> Certificate | None:
    """None if `cryptography` is missing, or cannot read it."""
    with _no_fork:
        try:
            from cryptography import x509
        except ImportError:
            return None
        # It warns about certificates that TLS accepts, such as public root CAs with the serial number 0.
        warnings.filterwarnings("ignore", module=re.escape(__name__))
        try:
            parsed = x509.load_der_x509_certificate(der)
            return Certificate(
                name=_short_name(parsed.subject),
                issuer_name=_short_name(parsed.issuer),
                subject=parsed.subject.public_bytes(),
                issuer=parsed.issuer.public_bytes(),
                begins_s=parsed.not_valid_before_utc.timestamp(),
                ends_s=parsed.not_valid_after_utc.timestamp(),
            )
        except (ValueError, TypeError, AttributeError, x509.InvalidVersion):  # before release 42, it lacks these dates
            return None


def _short_name(name: Name) -> str:
    attributes = {attribute.rfc4514_attribute_name: attribute.value for attribute in name}
    return str(attributes.get("CN") or attributes.get("O", ""))[:_NAME_CHARS_MAX]


def date_text(seconds: float) -> str:
    """Example: `2027-01-31 12:00 UTC`."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M UTC")


def with_readable_date(reason: str) -> str:
    """Replaces the timestamps in rustls's message about a certificate that is not valid yet, or no longer. One of them
    is the present time, which would make each message different."""
    return library_errors.with_rustls_date(reason, date_text)
