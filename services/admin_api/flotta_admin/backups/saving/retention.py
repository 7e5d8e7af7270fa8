"""Decides which old backups a new one replaces. Pure.

Backups of other clusters are kept, because several clusters may use one folder, and so are those without a known time.
For each table in the new backup, the newest backup whose last trial succeeded is also kept, and so is the newest one
that may be that backup. A backup that holds others is kept as long as any of those is.

A backup replaces only those of its *series*: names that differ only in case, digits, hexadecimal ids, and the English
names of days and months. Numbers must have the same length, except that one and two digits count alike.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

_CALENDAR_WORDS: Final = (
    "monday tuesday wednesday thursday friday saturday sunday "
    "january february march april may june july august september october november december"
)
_CALENDAR_NAMES: Final = frozenset(name for word in _CALENDAR_WORDS.split() for name in (word, word[:3]))
_HEX_ID_OR_DIGIT: Final = re.compile(r"(?<![a-z0-9])[0-9a-f]{4,}(?![a-z0-9])|[0-9]")


@dataclass(frozen=True, slots=True)
class OldBackup:
    """An existing backup, as the retention rules see it.

    `backup` is its fingerprint. `is_good`: its last trial succeeded (`flotta_backup/trials.py`).
    `may_be_good`: the result of that trial cannot be read.
    """

    name: str
    backup: str
    cluster_id: str
    ended_ms: int
    tables: frozenset[str]
    is_good: bool = False
    may_be_good: bool = False
    nested: tuple[OldBackup, ...] = ()  # the backups inside its directory, at any depth


def outdated(
    backups: Collection[OldBackup],
    cluster_id: str,
    saved: Collection[str],
    needed: Collection[str],
    before_ms: int,
    *,
    has_all: bool,
) -> list[OldBackup]:
    """Those that ended before a moment and are not needed any more, the oldest first. `saved`: the tables of the new
    backup; unless it `has_all`, it replaces only backups without other tables. `needed`: fingerprints of backups from
    which interrupted restores resume."""
    every = (backup for outer in backups for backup in (outer, *outer.nested))
    ours = sorted((backup for backup in every if backup.cluster_id == cluster_id), key=_age_order)
    newest_good = {table: backup for backup in ours if backup.is_good for table in backup.tables}
    newest_possible = {
        table: backup for backup in ours if backup.is_good or backup.may_be_good for table in backup.tables
    }
    kept = {newest[table] for newest in (newest_good, newest_possible) for table in saved if table in newest}
    expired = {
        backup
        for backup in ours
        if 1 < backup.ended_ms < before_ms
        and backup not in kept
        and backup.backup not in needed
        and (has_all or backup.tables <= set(saved))
    }
    return sorted((outer for outer in backups if expired.issuperset((outer, *outer.nested))), key=_age_order)


def _age_order(backup: OldBackup) -> tuple[int, str]:
    return backup.ended_ms, backup.name


def is_same_series(name: str, other: str) -> bool:
    return _series(name) == _series(other)


def _series(name: str) -> str:
    """The name with placeholders for the parts that a script varies: dates, counters and hexadecimal ids."""
    masked = _HEX_ID_OR_DIGIT.sub(lambda match: "0" * len(match[0]), name.lower())
    padded = re.sub(r"(?<!0)0(?!0)", "00", masked)  # days, months and hours may lack a leading zero
    return re.sub(r"[a-z]+", lambda match: "/" if match[0] in _CALENDAR_NAMES else match[0], padded)
