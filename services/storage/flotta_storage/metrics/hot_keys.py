"""Findings about a key that has most commits of its shard.

The threads of one client take turns at such a key, so the cluster sees no conflict. This samples the change history
instead, which costs a commit nothing. Anybody may read a finding, so it does not name the key.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from flotta_cluster.hashing import table_of
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.tables.namespaces import is_of_namespace
from flotta_cluster.text_format import name_some
from flotta_runtime.diagnosis.recurrences import Recurrences

from flotta_storage.core.keys import DATA_PREFIX
from flotta_storage.history.records import NoteRecord, Record
from flotta_storage.replicas.replica_table import ReplicaTable

SAMPLE_EVERY_MS: Final = 3_000
RECORDS: Final = 64
ROWS_MAX: Final = 16  # of a commit; looking at more would delay requests
HOT_SHARE: Final = 0.75
HOT_PER_S: Final = 8.0
_QUEUE_ROWS: Final = DATA_PREFIX + QUEUE_PREFIX


def hot_key_rate(records: Sequence[Record]) -> float:
    """The commits per second of a key that most of these records write. 0 if there is none."""
    if len(records) < RECORDS or _keys_of(records[-1]).isdisjoint(_keys_of(records[-2])):
        return 0.0  # this spares the shards with ordinary load; a later sample finds a hot key that it misses
    ((_, commits),) = Counter(key for record in records for key in _keys_of(record)).most_common(1)
    if commits < HOT_SHARE * len(records):
        return 0.0
    times_ms = [record.change.time_ms for record in records if isinstance(record, NoteRecord)]
    return (commits - 1) * 1000 / max(times_ms[-1] - times_ms[0], 1)


def _keys_of(record: Record) -> set[bytes]:
    """The users' keys that a commit has written. Plain puts cannot conflict, and queues have their own findings."""
    if not isinstance(record, NoteRecord):
        return set()
    rows = record.change.rows[:ROWS_MAX]
    return {key for key, _ in rows if key.startswith(DATA_PREFIX) and not key.startswith(_QUEUE_ROWS)}


class HotKeys:
    """The tables in which recent samples have found a hot key."""

    def __init__(self, replicas: ReplicaTable, leads: Callable[[int], bool], table_name: Callable[[str], str]) -> None:
        self._replicas = replicas
        self._leads = leads
        self._table_name = table_name
        self._next_sample_ms = 0
        self._revisions: dict[int, int] = {}  # by group: of the newest record at the last sample
        self._rates: Recurrences[str, float] = Recurrences()

    def advice(self, now_ms: int) -> str:
        """Also takes a sample, if one is due."""
        if now_ms >= self._next_sample_ms:
            self._next_sample_ms = now_ms + SAMPLE_EVERY_MS
            self._sample(now_ms)
        tables = [
            f"table {table} ({series.detail:,.0f} commits/s)" for table, series in self._rates.lasting(now_ms / 1000)
        ]
        if not tables:
            return ""
        return (
            f"one hot key has most commits of its shard in {name_some(tables)}; transactions that read and write it "
            "conflict or wait for each other: if they are slow, spread them over more keys, or count with t.add"
        )

    def _sample(self, now_ms: int) -> None:
        earlier = self._revisions
        self._revisions = {}
        for replica in self._replicas:
            history = self._replicas.histories.of(replica.group)
            if history is None or not (newest := history.newest(1)):
                continue
            revision = newest[0][0]
            self._revisions[replica.group] = revision
            if earlier.get(replica.group, revision) == revision or not self._leads(replica.group):
                continue
            table = self._table_name(table_of(replica.shard_id))
            rate = hot_key_rate(history.newest(RECORDS))
            if rate >= HOT_PER_S and not is_of_namespace(table):  # each change of a lock writes one shared row
                self._rates.record(table, rate, now_ms / 1000)
