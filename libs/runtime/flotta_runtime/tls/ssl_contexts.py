"""Makes `ssl` contexts that accept the same certificates as gRPC and native links, on every Python release.

Python 3.13 and later also require extensions that many private authorities lack. Earlier releases only trust the root
of a chain.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Any


class CurrentContext(ssl.SSLContext):
    """Uses the current context for each connection. With one context for all, a client could resume an earlier session,
    without a certificate that the newest authorities accept."""

    find: Callable[[], ssl.SSLContext | None]

    def wrap_bio(self, *arguments: Any, **named: Any) -> ssl.SSLObject:
        context = self.find()
        return super().wrap_bio(*arguments, **named) if context is None else context.wrap_bio(*arguments, **named)


def client_ssl_context(ca_pem: bytes | None = None) -> ssl.SSLContext:
    """For connections that trust these authorities; with None, those of the system. Raises SSLError for a text without
    any."""
    # With an empty text, ssl would trust the system's authorities.
    text = None if ca_pem is None else ca_pem.decode("ascii", "ignore") or " "
    context = ssl.create_default_context(cadata=text)
    set_verify_flags(context)
    return context


def set_verify_flags(context: ssl.SSLContext) -> None:
    context.verify_flags = (context.verify_flags | ssl.VERIFY_X509_PARTIAL_CHAIN) & ~ssl.VERIFY_X509_STRICT
