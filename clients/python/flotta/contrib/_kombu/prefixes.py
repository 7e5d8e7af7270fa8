"""Reports the tasks that a prefix hides from a worker. Senders of release 0.6 ignore the prefix."""

from __future__ import annotations

import shlex

import flotta
from flotta.contrib._kombu.exchanges import logger

COUNT_TIMEOUT_MS = 2_000


def warn_of_stranded_tasks(unprefixed: flotta.Queue[bytes], prefixed: flotta.Queue[bytes]) -> None:
    """The worker must not take them, because they may belong to an application that has no prefix."""
    try:
        stats = unprefixed.stats(timeout_ms=COUNT_TIMEOUT_MS)
    except flotta.FlottaError as error:
        logger.warning("cannot look for tasks without the prefix in queue %r: %s", unprefixed.name, error)
        return
    if stats.ready or stats.delayed or stats.running:
        logger.warning(
            "queue %r has tasks without this worker's prefix, so it will not run them. If they are this "
            "application's, as after an upgrade from Flotta 0.6, move them: %s",
            unprefixed.name,
            shlex.join(["flotta", "queue", "move", unprefixed.name, prefixed.name, "--table", prefixed.table]),
        )
