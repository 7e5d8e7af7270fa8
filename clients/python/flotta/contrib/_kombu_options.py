"""The broker's `broker_transport_options`, including those that remain from another broker. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flotta import InvalidArgumentError
from flotta.contrib._tables import warn_of_unknown_options

SETTING = "broker_transport_options"
DEFAULTS = {"lease_ms": 30_000, "attempts_max": 20}  # a crash costs each prefetched task an attempt
PREFIXES = ("global_keyprefix", "queue_name_prefix")  # of the transports for Redis and SQS
OF_KOMBU = (
    "body_encoding",
    "connect_retries_timeout",
    "interval_max",
    "interval_start",
    "interval_step",
    "max_retries",
)


def name_prefix(options: Mapping[str, Any]) -> str:
    """What precedes the names of all queues and exchanges, and so keeps applications in one table apart."""
    prefix = ""
    for name in PREFIXES:
        value = options.get(name) or ""
        if not isinstance(value, str):
            raise InvalidArgumentError(f"{name} in {SETTING} must be a string")
        prefix += value
    return prefix


def check_options(options: Mapping[str, Any]) -> None:
    """Refuse an option that would change which task a worker gets. Others only tune another broker, and warn."""
    if options.get("queue_order_strategy", "round_robin") != "round_robin":
        raise _unsupported("queue_order_strategy", "queues take turns, so give urgent tasks a higher priority")
    if options.get("priority_steps"):
        raise _unsupported("priority_steps", "higher priorities go first, which is the opposite of Redis")
    if isinstance(options.get("fanout_prefix"), str):
        raise _unsupported("fanout_prefix", "global_keyprefix keeps applications apart")
    if not options.get("ack_emulation", True):
        raise _unsupported("ack_emulation", "unacknowledged tasks are always delivered again")
    if options.get("deadletter_queue"):
        raise _unsupported("deadletter_queue", "sending a task that no queue is bound for raises an error")
    warn_of_unknown_options(SETTING, options, *DEFAULTS, *PREFIXES, *OF_KOMBU)


def _unsupported(name: str, instead: str) -> InvalidArgumentError:
    return InvalidArgumentError(f"{name} in {SETTING} is not supported; remove it: {instead}")
