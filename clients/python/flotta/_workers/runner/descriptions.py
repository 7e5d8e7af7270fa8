"""Describes the application's handlers and clients in terms that the supervisor can use without importing it."""

from __future__ import annotations

import io
import os
import pickle
from contextlib import suppress
from pathlib import Path
from typing import Any

from flotta_runtime import path_checks
from flotta_runtime.tls.tls_files import TlsFiles

from flotta._async.calls import AsyncCalls
from flotta._async.queues import queues as async_queues
from flotta._core.arguments import Token
from flotta._core.gateway_access import GatewayAccess
from flotta._core.queues.handlers import JobHandler
from flotta._core.queues.queue_spec import QueueSpec
from flotta._core.token_file import TokenFile
from flotta._hooks.django_connections import list_unpooled_databases
from flotta._hooks.registry import HOOKS
from flotta._sync.calls import Calls
from flotta._sync.queues import queues as sync_queues
from flotta._workers.messages import ClientSpec, HandlerSpec, Ready, TlsSpec, TokenFileSpec


def calls_of(handler: JobHandler) -> Calls | AsyncCalls:
    if handler.has_async_client:
        return async_queues.calls_of(handler.queue)
    return sync_queues.calls_of(handler.queue)


def spec_of(handler: JobHandler) -> QueueSpec:
    if handler.has_async_client:
        return async_queues.spec_of(handler.queue)
    return sync_queues.spec_of(handler.queue)


def list_clients(handlers: list[JobHandler]) -> list[GatewayAccess]:
    """By `client_index`."""
    clients: list[GatewayAccess] = []
    for handler in handlers:
        access = calls_of(handler).connections.gateway_access()
        if access not in clients:
            clients.append(access)
    return clients


def describe_application(handlers: list[JobHandler]) -> Ready:
    clients = list_clients(handlers)
    specs = [
        _describe_handler(handler, clients.index(calls_of(handler).connections.gateway_access()))
        for handler in handlers
    ]
    ready = Ready(list(map(_describe_client, clients)), specs, bool(HOOKS.dead), list_unpooled_databases())
    pickled = io.BytesIO()
    _PlainPickler(pickled).dump(ready)
    plain: Ready = pickle.loads(pickled.getvalue())
    return plain


def plain_text(text: str) -> str:
    """Convert to an exact `str`, bypassing a subclass's `__str__`."""
    return str.__str__(text)


class _PlainPickler(pickle.Pickler):
    """Pickles names and numbers as plain values, since they may be members of the application's enums."""

    def reducer_override(self, value: object) -> Any:
        """Not called for exact instances of the built-in types."""
        if isinstance(value, str):
            return str, (plain_text(value),)
        if isinstance(value, int):
            return int, (int(value),)
        if isinstance(value, float):
            return float, (float(value),)
        return NotImplemented


def _describe_handler(handler: JobHandler, client_index: int) -> HandlerSpec:
    calls = calls_of(handler)
    return HandlerSpec(
        client_index=client_index,
        timeout_ms=calls.timeout_ms,
        table=calls.table,
        queue=spec_of(handler).without_type(),
        concurrency=handler.concurrency,
        lease_ms=handler.lease_ms,
        run_ms_max=handler.run_ms_max,
        runs_in_tasks=handler.runs_in_tasks,
    )


def _describe_client(access: GatewayAccess) -> ClientSpec:
    tls = None if access.tls is None else TlsSpec(_with_portable_paths(access.tls.files), access.tls.content)
    return ClientSpec(tuple(access.addresses), tls, _describe_token(access.token))


def _describe_token(token: Token) -> str | TokenFileSpec | None:
    if isinstance(token, TokenFile):
        return TokenFileSpec(_portable_path(token.path), token.read, token())
    return token if isinstance(token, str) else None


def _with_portable_paths(files: TlsFiles) -> TlsFiles:
    return TlsFiles(
        cert_file=files.cert_file and _portable_path(files.cert_file),
        key_file=files.key_file and _portable_path(files.key_file),
        ca_file=files.ca_file and _portable_path(files.ca_file),
        server_name=files.server_name,
    )


def _portable_path(path: str | os.PathLike[str]) -> str:
    """A path for the same file in the supervisor, which has other descriptors, and perhaps another directory. Other
    symbolic links stay, because a rotation replaces them."""
    folder, name = os.path.split(path)
    if (real_folder := os.path.realpath(folder)).startswith("/proc/"):  # /dev/fd or /proc/self/fd
        return os.path.join(real_folder, name)
    # The application may have changed its directory, before or after it made the client.
    with suppress(OSError):  # the supervisor reports it when it reads the file
        if not path_checks.exists(Path(path)):
            return os.fspath(path)
    return os.path.abspath(path)
