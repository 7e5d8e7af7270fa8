"""Checks an order to restore from an archive, and names the folder of the backup that is made for it. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Sequence
from typing import Final

from flotta_cluster.errors import InvalidArgument, NotFound, PreconditionFailed
from flotta_cluster.table_records import tables_of
from flotta_cluster.wording import name_some
from flotta_proto.kvdb.coordinator_pb2 import ClusterState

from flotta_backup.format.manifest import SavedTable
from flotta_backup.pitr.moments import Moment

LATE_MS_MAX: Final = 30_000
"""An archive that works is behind by less, so a restore waits for it."""
IDS_CHARS_MAX: Final = 64
_MADE: Final = re.compile(r"(.+)-\d{8}T\d{6}(?:\d{3})?Z(?:-[0-9a-z-]+)?")


def folder_name(archive: str, moment: Moment, chosen: Collection[str] | None) -> str:
    """Such as `archive-20261224T093000Z`. `chosen`: the ids of the tables that are wanted; None: all."""
    if chosen is None:
        return f"{archive}-{moment.stamp}"
    ids = "-".join(sorted(chosen))
    if len(ids) > IDS_CHARS_MAX:
        ids = hashlib.sha256(ids.encode()).hexdigest()[:16]
    return f"{archive}-{moment.stamp}-{ids}"


def archive_name(folder: str) -> str | None:
    """The archive for which a folder with this name may have been made; None: it was made for none."""
    found = _MADE.fullmatch(folder)
    return found[1] if found else None


def check_moment(moment: Moment, first_ms: int, last_ms: int, now_ms: int) -> None:
    """`first_ms` and `last_ms`: from when to when the archive has anything."""
    if moment.ms > now_ms:
        raise InvalidArgument(f"until: {moment} is in the future")
    if moment.ms <= first_ms:
        begin = moment.beside(first_ms, up=True)
        raise PreconditionFailed(f"until: the archive has nothing from before {begin}; choose a later moment")
    if moment.ms > last_ms + LATE_MS_MAX:
        text = f"until: the archive reaches only to {moment.beside(last_ms)} so far"
        raise PreconditionFailed(f"{text}; choose an earlier moment, or leave it out for the newest state")


def check_tables(names: Sequence[str], then: Sequence[SavedTable], named: Moment, now: ClusterState) -> None:
    """NotFound for a name that no table had at that moment. `now`: the tables of this cluster, for a hint."""
    there = {table.name: table.table_id for table in then}
    for name in names:
        if name in there:
            continue
        text = f"tables: there was no table {name!r:.100} at {named}"
        table_id = next((table.table_id for table in tables_of(now) if table.name == name), None)
        if earlier := [other for other, its_id in there.items() if its_id == table_id]:
            raise NotFound(f"{text}: it was called {earlier[0]} then")
        raise NotFound(f"{text}; there were {name_some(list(there))}" if there else text)
