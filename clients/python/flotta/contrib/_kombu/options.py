"""The broker's `broker_transport_options`, including those that remain from another broker. Pure."""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from typing import Any

from flotta import FlottaWarning, InvalidArgumentError, WarningCode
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
    """Refuse options whose meaning would be lost. Warn of the other ignored ones, and say what happens instead."""
    if options.get("priority_steps"):
        raise InvalidArgumentError(
            f"priority_steps in {SETTING} is not supported, because higher priorities go first here, which is the "
            "opposite of Redis; remove it, and give urgent tasks the highest priority"
        )
    if options.get("fanout_prefix") and isinstance(options["fanout_prefix"], str):
        raise InvalidArgumentError(
            f"fanout_prefix in {SETTING} is not supported; keep applications apart with global_keyprefix"
        )
    effects = {}
    if options.get("queue_order_strategy", "round_robin") != "round_robin":
        effects["queue_order_strategy"] = "queues are served round-robin, so give urgent tasks a higher priority"
    if not options.get("ack_emulation", True):
        effects["ack_emulation"] = "unacknowledged tasks are always delivered again"
    if options.get("deadletter_queue"):
        effects["deadletter_queue"] = "sending a task that no queue is bound for raises an error"
    for name, effect in effects.items():
        message = f"Flotta ignores {name} in {SETTING}: {effect}"
        warnings.warn(FlottaWarning(message, code=WarningCode.IGNORED_OPTION), stacklevel=2)
    warn_of_unknown_options(SETTING, options.keys() - effects.keys(), *DEFAULTS, *PREFIXES, *OF_KOMBU)
