"""What a call has read, deleted and written, and whether that is more than another call has."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from flotta import Entry

Rows = Mapping[bytes, Entry[bytes]]
_MARK = re.compile(r"mark\d+")
_JOB_ROW = re.compile(rb"!q\{.*/([0-9a-f]{32})", re.DOTALL)
_UPKEEP_ROW = re.compile(rb"!q\{[^}]*\}[cms]/")  # leases, meters and schedules, which change in the background


@dataclass
class Effect:
    failure: str = ""  # empty if the call succeeded
    facts: set[str] = field(default_factory=set)  # such as "shows mark1"
    amounts: Counter[str] = field(default_factory=Counter)  # such as "writes in rows"

    def add_output(self, text: str) -> None:
        self.facts |= {f"shows {mark}" for mark in _MARK.findall(text)}

    def add_changes(self, table: str, before: Rows, after: Rows) -> None:
        """A job counts once, however many rows it has."""
        self.facts |= {f"deletes {mark} in {table}" for mark in _marks_of(before) - _marks_of(after)}
        changed = [key for key in before.keys() | after.keys() if before.get(key) != after.get(key)]
        written = {_owner_of(key) for key in changed if not _UPKEEP_ROW.match(key)}
        self.amounts[f"writes in {table}"] += len(written)
        permanent = [key for key in written if key in after and not after[key].expire_time_ms]
        self.amounts[f"writes without a TTL in {table}"] += len(permanent)

    def beyond(self, other: Effect) -> list[str]:
        """What this call did that the other did not."""
        return sorted(self.facts - other.facts) + sorted(self.amounts - other.amounts)


def _marks_of(rows: Rows) -> set[str]:
    return set(_MARK.findall(repr([(key, row.value) for key, row in rows.items()])))


def _owner_of(key: bytes) -> bytes:
    return job[1] if (job := _JOB_ROW.fullmatch(key)) else key
