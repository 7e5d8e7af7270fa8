"""What servers keep only because release 0.10.0 still calls or reads it. Pure.

A release runs beside the servers and SDKs of the one before it, and no older ones. So the next release deletes all that
is named here, with its handlers and messages, and lists what it keeps for this one.
"""

from __future__ import annotations

from typing import Final

SERVED_METHODS: Final[tuple[str, ...]] = (
    # Superseded by CreateWithOptions and Alter
    "flotta.tables.v1.Tables.Create",
)
"""Full names of the gRPC methods that this release serves, but never calls."""

SET_FIELDS: Final[tuple[str, ...]] = (
    # Always true
    "flotta.storage.v1.Reply.knows_stuck",
)
"""Full names of the protobuf fields that this release sets, but never reads."""
