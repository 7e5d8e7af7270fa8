"""Which tables an archive's cluster had at a time, with their options and permissions. Pure.

Catalogs are ordered by version, and each says for which period the coordinators confirmed it. Between two periods, any
table of either catalog may have existed, and so may one that a full backup saved meanwhile. Permissions that cannot be
proven there are revoked.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from flotta_cluster.permissions import ANONYMOUS

from flotta_backup.format.catalog import ListedTable
from flotta_backup.format.manifest import Manifest

NEVER: Final = 1 << 62  # a time after all others, in ms
CLOCKS_DIFFER_MS: Final = 500  # between correct clocks of two machines, at most


class Listing(NamedTuple):
    """A catalog. The first three fields are its sort key."""

    map_version: int
    access_version: int
    time_ms: int
    until_ms: int
    access_changed_ms: int
    dated: bool
    tables: Sequence[ListedTable]
    credentials: str


@dataclass(slots=True)
class TablesAt:
    """`tables`: older ones first; two may have the same name. `later`: ids of those that were first seen after the
    time. `closed`: ids of those whose permissions are unknown.
    `changing`: ids of those whose name or options changed around the time. `credentials`: as in a manifest.
    `holders`: the names of all credentials around the time."""

    map_version: int = 0
    tables: list[ListedTable] = field(default_factory=list)
    later: set[str] = field(default_factory=set)
    closed: set[str] = field(default_factory=set)
    changing: set[str] = field(default_factory=set)
    credentials: Any = None
    holders: set[str] = field(default_factory=lambda: {ANONYMOUS})
    is_dated: bool = True
    unlisted_ms: int = 0  # for so long around the time, the map changed without a catalog

    def close(self, table: ListedTable) -> ListedTable:
        """Revokes all access, also that by grants for all tables."""
        self.closed.add(table.table_id)
        return _with_permissions(
            table, {name: {"right": "none"} for name in sorted({*self.holders, *_permissions(table)})}
        )


@dataclass(slots=True)
class Life:
    """A table did not exist up to `born_ms`, nor from `gone_ms` on. `table`: as it was last seen."""

    table: ListedTable
    born_ms: int
    gone_ms: int


class Timeline:
    def __init__(self, listings: Iterable[Listing], full_backups: Iterable[Manifest]) -> None:
        self._listings = sorted(listings, key=lambda listing: listing[:3])
        self._full_backups = sorted(full_backups, key=lambda full: (full.map_version, full.begun_ms))
        self.first_ms = min((listing.time_ms for listing in self._listings), default=NEVER)
        self.last_ms = self._listings[-1].until_ms if self._listings else 0
        self.last_version = self._listings[-1].map_version if self._listings else 0
        self.lives = self._lives()  # by table id

    def at(self, time_ms: int) -> TablesAt:
        """`NEVER`: the newest state."""
        count = next((at + 1 for at, one in reversed(list(enumerate(self._listings))) if one.time_ms <= time_ms), 0)
        before = self._listings[count - 1] if count else None
        # If a wrong clock has made periods overlap, the one that was stored first counts.
        before = next((one for one in self._listings if one.time_ms <= time_ms <= one.until_ms), before)
        if before is not None and time_ms <= before.until_ms:
            credentials = json.loads(before.credentials or "null")
            return TablesAt(before.map_version, list(before.tables), credentials=credentials, is_dated=before.dated)
        after = self._listings[count] if count < len(self._listings) else None
        full_backups = self._full_backups_between(before, after)
        sides = [side for side in (before, after) if side is not None]
        earlier, later = ({table.table_id: table for table in side.tables} if side else {} for side in (before, after))
        saved = {table.table_id: ListedTable.of(table) for full in full_backups for table in full.tables}
        started = {table.table_id for full in full_backups if full.begun_ms < time_ms for table in full.tables}
        # A manifest has the permissions from the end of its backup, which may be newer than the last catalog.
        newer = [full for full in full_backups if after is None and full.ended_ms > self.last_ms]
        newest = {table.table_id: ListedTable.of(table) for full in newer for table in full.tables}
        versions = [side.map_version for side in sides[:1]] + [full.map_version for full in full_backups]
        state = TablesAt(max(versions, default=0), is_dated=all(side.dated for side in sides))
        if before is not None and after is not None and before.map_version < after.map_version:
            state.unlisted_ms = after.time_ms - before.until_ms
        valid = _permissions_from(before, after, time_ms)
        state.credentials = json.loads(valid[0].credentials or "null") if valid else None
        state.credentials = (newer[-1].credentials if newer else None) or state.credentials
        state.holders.update(name for side in sides for name in json.loads(side.credentials or "{}"))
        for table_id in {**earlier, **saved, **later}:
            records = [records[table_id] for records in (earlier, later, saved) if table_id in records]
            table = records[0]
            source: ListedTable | None
            if table_id in newest:
                source = newest[table_id]
            elif len(valid) == len(sides):  # nothing changed, as far as the catalogs can tell
                agree = state.is_dated or all(_permissions(one) == _permissions(table) for one in records[: len(sides)])
                source = table if agree else None
            else:
                source = (earlier if valid == [before] else later).get(table_id) if valid else None
            state.holders.update(name for one in records for name in _permissions(one))
            state.tables.append(
                state.close(table) if source is None else _with_permissions(table, _permissions(source))
            )
            if table_id not in earlier and table_id not in started:
                state.later.add(table_id)
            if table_id in earlier and table_id in later and _settings(table) != _settings(later[table_id]):
                state.changing.add(table_id)
        return state

    def _full_backups_between(self, before: Listing | None, after: Listing | None) -> list[Manifest]:
        """Catalogs of earlier releases keep the first version of their period, so times count for them too."""
        return [
            full
            for full in self._full_backups
            if before is None
            or (full.map_version >= before.map_version and (before.dated or full.begun_ms >= before.until_ms))
            if after is None or full.map_version <= after.map_version
        ]

    def _lives(self) -> dict[str, Life]:
        lives: dict[str, Life] = {}
        before: Listing | None = None
        for listing in (*self._listings, None):
            since_ms, until_ms = before.until_ms if before else 0, listing.time_ms if listing else NEVER
            if before is None or listing is None or listing.tables is not before.tables or listing.time_ms > since_ms:
                for full in self._full_backups_between(before, listing):
                    for saved in full.tables:
                        lives.setdefault(saved.table_id, Life(ListedTable.of(saved), since_ms, 0)).gone_ms = until_ms
                for table in before.tables if before else ():  # where periods overlap, the first counts, as in `at`
                    lives[table.table_id].gone_ms = max(until_ms, since_ms + 1)
                for table in listing.tables if listing else ():
                    lives.setdefault(table.table_id, Life(table, since_ms, 0)).table = table
            before = listing
        return lives


def _permissions_from(before: Listing | None, after: Listing | None, time_ms: int) -> list[Listing]:
    """The catalogs, of two consecutive ones, whose permissions held at `time_ms`, a time between them."""
    sides = [side for side in (before, after) if side is not None]
    if after is None or not all(side.dated for side in sides):
        return sides
    if before is not None and before.access_version == after.access_version:
        return sides
    if before is not None and after.access_changed_ms < before.until_ms - CLOCKS_DIFFER_MS:
        return []  # a clock has jumped
    if time_ms > after.access_changed_ms:
        return [after]
    return [before] if before is not None and before.access_version + 1 == after.access_version else []


def _permissions(table: ListedTable) -> Any:
    return table.options.get("rights", {})


def _with_permissions(table: ListedTable, permissions: object) -> ListedTable:
    options = {name: value for name, value in table.options.items() if name != "rights"}
    return table.model_copy(update={"options": options | ({"rights": permissions} if permissions else {})})


def _settings(table: ListedTable) -> tuple[object, ...]:
    return table.name, _with_permissions(table, None).options
