"""Limits that the coordinators enforce, and on which other services and backups rely. Pure.

Coordinators check them while they apply their log, so changing one needs a `Feature`.
"""

from __future__ import annotations

from typing import Final

SHARDS_MAX: Final = 4096  # of one table
DROPPED_UIDS_MAX: Final = 10_000  # the newest are remembered: as many as a cluster may have tables
KEEP_MS_MAX: Final = 36_500 * 86_400_000  # how long a kept table may stay
FAULT_TOLERANT_MACHINES: Final = 3  # the fewest that keep a quorum when one fails
REPLICATION_FACTOR_MAX: Final = 16
TABLE_NUMBER_MIN: Final = 10_000  # a table's number is the sum of this and the number of its first Raft group
OUTCOME_CHARS_MAX: Final = 1024  # of the text that describes how an operation ended
ROTATION_KEEP_MS_MAX: Final = 30 * 86_400_000  # how long a rotated credential's old token may stay valid
PER_SECOND_MAX: Final = 1 << 50  # of a grant's quotas
