"""Warns if the worker's jobs can open more of Django's connections than a database is likely to allow.

The worker sets no limit itself. A job keeps its connection until it ends, so jobs that wait for each other could
deadlock on one, and closing an idle connection would drop its session's locks and cursors.
"""

from __future__ import annotations

from flotta._workers.logs import LOG
from flotta._workers.messages import Ready

QUIET_CONNECTIONS_MAX = 50  # half of PostgreSQL's default limit, which the web servers share


def warn_of_many_connections(application: Ready, processes: int) -> None:
    jobs_max = processes * sum(handler.concurrency for handler in application.handlers)
    if application.unpooled_databases and jobs_max > QUIET_CONNECTIONS_MAX:
        LOG.warning(
            "up to %d jobs run at once, and each that uses Django's database %s holds a connection of its own; "
            "PostgreSQL allows 100 by default. If yours allows too few, lower the concurrency, or set "
            "OPTIONS['pool'] in DATABASES, which limits only the jobs that use the database",
            jobs_max,
            " or ".join(map(repr, application.unpooled_databases)),
        )
