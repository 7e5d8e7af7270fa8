"""Reads RocksDB's statistics of a column family. rocksdict offers some of them only as text."""

from __future__ import annotations

import errno
import math
import re

from flotta_consensus.api import StateCorrupt
from rocksdict import Rdict

from flotta_replica.engine.garbage import Contents, SstFile
from flotta_replica.engine.rocks_views import Family, below

_COUNTS = re.compile(r"# entries=(\d+); # deletions=(\d+);")  # both include range tombstones
_RAW_BYTES = re.compile(r"raw (?:key|value) size=(\d+);")
_KEY_TRAILER_BYTES = 8  # the raw key size includes a sequence number and a type
# number:size[sequences]['first key' sequence and type .. 'last key'
_FILE = re.compile(r"^ \d+:(\d+)\[[^]]*\]\['([0-9A-F]*)'[^']*'([0-9A-F]*)'", re.MULTILINE)


def int_property(rows: Rdict, name: str) -> int:
    return rows.property_int_value(name) or 0


def table_bytes(family: Family) -> int:
    return int_property(family.live(), "rocksdb.total-sst-files-size")


def live_table_bytes(family: Family) -> int:
    """Without replaced files that open views still read."""
    return int_property(family.live(), "rocksdb.live-sst-files-size")


def memtable_bytes(family: Family) -> int:
    return int_property(family.live(), "rocksdb.size-all-mem-tables")


def flushed_files(family: Family) -> int:
    return int(family.live().property_value("rocksdb.num-files-at-level0") or 0)


def unflushed_bytes(family: Family) -> int:
    """Unlike `memtable_bytes`, this is 0 for an empty memtable."""
    rows = family.live()
    if not int_property(rows, "rocksdb.num-entries-active-mem-table"):
        return 0
    return int_property(rows, "rocksdb.cur-size-active-mem-table")


def contents_of(family: Family) -> Contents:
    """Memtables are read before files, so that a concurrent flush cannot hide tombstones."""
    rows = family.live()
    entries = 0
    tombstones = 0
    for memtables in ("active-mem-table", "imm-mem-tables"):
        entries += int_property(rows, f"rocksdb.num-entries-{memtables}")
        tombstones += int_property(rows, f"rocksdb.num-deletes-{memtables}")
    counts = _COUNTS.search(rows.property_value("rocksdb.aggregated-table-properties") or "")
    if counts is None:
        raise StateCorrupt(errno.EIO, f"RocksDB cannot read the file properties of {family.name}")
    tombstones += int(counts[2])
    return Contents(live_table_bytes(family), entries + int(counts[1]) - tombstones, tombstones)


def kept_bytes(family: Family, low: bytes | None, high: bytes | None, bytes_max: int) -> int:
    """The size of the live rows in a range, at the family's compression ratio. Reads them, up to `bytes_max`."""
    properties = family.live().property_value("rocksdb.aggregated-table-properties") or ""
    ratio = min(1.0, live_table_bytes(family) / max(1, sum(map(int, _RAW_BYTES.findall(properties)))))
    # rocksdict holds the GIL while it skips deleted rows, so each iterator ends where the next file begins.
    low, size = low or b"", 0.0
    cuts = sorted({key for key, _ in files_of(family) if low < key and (high is None or key < high)})
    for start, end in zip([low, *cuts], [*cuts, high], strict=True):
        if size > bytes_max:
            break
        rows = family.live().iter(below(end))
        rows.seek(start)
        while rows.valid() and size <= bytes_max:  # the compaction reports a corrupt block
            size += (len(rows.key()) + _KEY_TRAILER_BYTES + len(rows.value())) * ratio
            rows.next()
        del rows  # it points to `end`
    return math.ceil(size)  # a count that stopped early must stay above `bytes_max`


def files_of(family: Family) -> list[tuple[bytes, int]]:
    """The first key and the size of each file."""
    return [(file.first_key, file.size) for file in sst_files(family)]


def sst_files(family: Family) -> list[SstFile]:
    listing = family.live().property_value("rocksdb.sstables") or ""
    return [
        SstFile(level, int(size), bytes.fromhex(first), bytes.fromhex(last))
        for level, section in enumerate(listing.split("--- level ")[1:])
        for size, first, last in _FILE.findall(section)
    ]
