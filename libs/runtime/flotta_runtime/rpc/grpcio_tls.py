"""Opens grpcio channels with the TLS of this process."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import grpc
import grpc.aio

from flotta_runtime.tls.process_tls import Tls


def open_channel(tls: Tls | None, address: str, options: Sequence[tuple[str, Any]]) -> grpc.aio.Channel:
    """A channel keeps the certificates with which it was opened: open another one when `tls.generation` has grown."""
    if tls is None or not tls.dials:
        return grpc.aio.insecure_channel(address, options=list(options))
    return grpc.aio.secure_channel(address, _client_credentials(tls), options=[*options, *_name_options(tls)])


def open_blocking_channel(tls: Tls | None, address: str, options: Sequence[tuple[str, Any]]) -> grpc.Channel:
    """Like `open_channel`, for threads without an event loop."""
    if tls is None or not tls.dials:
        return grpc.insecure_channel(address, options=list(options))
    return grpc.secure_channel(address, _client_credentials(tls), options=[*options, *_name_options(tls)])


def _client_credentials(tls: Tls) -> grpc.ChannelCredentials:
    content = tls.content
    return grpc.ssl_channel_credentials(content.ca, content.key or None, content.cert or None)


def _name_options(tls: Tls) -> list[tuple[str, Any]]:
    name = tls.files.server_name
    return [("grpc.ssl_target_name_override", name), ("grpc.default_authority", name)] if name else []
