"""Treats Django's connections around a job as Django does around a request, if the application has loaded Django.

The request signals are not sent, because their other receivers expect a request.
"""

from __future__ import annotations

import inspect
import logging
import sys
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, TypeVar

from flotta._hooks.async_blocks import RunOnLoop
from flotta._hooks.calls import await_with_hooks, call_with_hooks, run_dead_hooks
from flotta.models import JobInfo

_LOG = logging.getLogger("flotta.worker")
T = TypeVar("T")
_NO_ENGINES = (None, "", "django.db.backends.dummy")


def call_as_request(handler: Callable[[Any], object], job: object, run: RunOnLoop) -> None:
    """Call a job's handler with its hooks, and treat Django's connections as under WSGI.

    The thread keeps its connections for `CONN_MAX_AGE`, unless they break.
    """
    if _is_django_loaded():
        _call_or_log(_refresh_databases)
        handler = partial(_call_with_own_connections, handler)
    try:
        call_with_hooks(handler, job, run)
    finally:
        _refresh_connections()


async def await_as_request(handler: Callable[[Any], Awaitable[object]], job: object) -> None:
    """Await a job's handler with its hooks, and treat Django's connections as under ASGI."""
    await _await_with_own_connections(await_with_hooks(handler, job))


def run_dead_hooks_as_request(queue: str, job: JobInfo[Any], run: RunOnLoop) -> None:
    """Each hook gets its connections as a handler of its kind does."""
    _refresh_connections()
    try:
        run_dead_hooks(queue, job, lambda work: run(_await_with_own_connections(work)))
    finally:
        _refresh_connections()


def list_unpooled_databases() -> list[str]:
    """The aliases of the databases whose connections Django does not limit."""
    if not _is_django_loaded():
        return []
    from django.conf import settings

    return [
        alias
        for alias, database in settings.DATABASES.items()
        if database.get("ENGINE") not in _NO_ENGINES and not database.get("OPTIONS", {}).get("pool")
    ]


def _refresh_connections() -> None:
    """Close this thread's connections that are broken or too old."""
    if _is_django_loaded():
        _call_or_log(_refresh_databases, _close_caches)


def _call_with_own_connections(handler: Callable[[Any], object], job: object) -> object:
    """A coroutine that the handler returns does not run in this thread, so it cannot use the thread's connections."""
    result = handler(job)
    return _await_with_own_connections(result) if inspect.iscoroutine(result) else result


async def _await_with_own_connections(work: Coroutine[Any, Any, T]) -> T:
    """The work runs its queries in a new thread, so it closes no connection that another job uses. The thread ends
    with the work, so its connections cannot be kept."""
    if not _is_django_loaded():
        return await work
    from asgiref.sync import ThreadSensitiveContext, sync_to_async
    from django.db import connections

    async with ThreadSensitiveContext():
        try:
            return await work
        finally:
            await sync_to_async(_call_or_log)(connections.close_all, _close_caches)


def _is_django_loaded() -> bool:
    if "django.db" not in sys.modules:
        return False
    from django.conf import settings

    return bool(settings.configured)


def _refresh_databases() -> None:
    from django.db import close_old_connections, reset_queries

    reset_queries()
    close_old_connections()


def _close_caches() -> None:
    from django.core.cache import close_caches

    close_caches()


def _call_or_log(*steps: Callable[[], object]) -> None:
    """A job that has done its work must not run again because a connection failed to close."""
    for step in steps:
        try:
            step()
        except Exception:
            _LOG.exception("cannot close a connection of Django")
