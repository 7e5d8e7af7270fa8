"""How a broken connection is reported."""

from __future__ import annotations

import socket

CLOSED_BY_PEER = "Socket closed"  # the words that `tls_hint` looks for
NO_SIGPIPE = getattr(socket, "MSG_NOSIGNAL", 0)  # programs may have restored the default, which kills them


def describe(error: Exception) -> str:
    """Why a connection failed. A TLS alert or an early end is how a server refuses a certificate."""
    text = str(getattr(error, "strerror", None) or error)
    if isinstance(error, ConnectionResetError | ConnectionAbortedError):
        return "Connection reset by peer"  # `tls_hint` looks for this; Windows has other words, in the user's language
    is_refusal = CLOSED_BY_PEER not in text and any(word in text for word in ("ALERT", "EOF", "Broken pipe"))
    return f"{CLOSED_BY_PEER}: {text}" if is_refusal else text
