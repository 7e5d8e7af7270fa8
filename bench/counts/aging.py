"""Ages the rows of a cluster as hours of use would: old versions in the memtable, and many files in level 0."""

from __future__ import annotations

from flotta import Client

from bench.counts import lockstep
from bench.counts.cases import LARGE
from bench.counts.workload import AGED_KEYS, SCANNED_ROWS, value_of

FLUSHES = 6  # RocksDB would compact by itself after a few more
FLUSH_PUTS = 66  # large values with which the Raft log has the shard flushed
VERSIONS = 20
SCANS = 1_200


def age(address: str) -> None:
    """Ends with scans, to which the nodes may respond before the count."""
    rows = dict.fromkeys(AGED_KEYS, value_of(256))
    with Client(address) as client:
        for _ in range(FLUSHES):
            client.put_many(rows, atomic=False)
            for _ in range(FLUSH_PUTS):
                client.put(b"filler", bytes(LARGE))
            lockstep.skip(2)
        for _ in range(VERSIONS):
            client.put_many(rows, atomic=False)
        for _ in range(SCANS):
            assert len(list(client.scan(start=AGED_KEYS[0], end=AGED_KEYS[SCANNED_ROWS]))) == SCANNED_ROWS
