"""Reads rows one at a time, for merges that need only a few rows from each of many replicas. A stream costs little more
than its seek, and knows no gaps (`block_scans.py` does).

Invariant: when an iterator ends, its status is checked. So a corrupt block is an error, and never the end.
"""

from __future__ import annotations

from collections.abc import Iterator
from time import perf_counter_ns
from typing import Final, Protocol

from rocksdict import Rdict, ReadOptions

from flotta_replica.api import Row, SlowStep
from flotta_replica.engine.block_scans import seek_below
from flotta_replica.engine.read_errors import ReadErrors

SLOW_STEP_NS: Final = 100_000  # more than a seek takes with cold CPU caches


class KeyPrefix(Protocol):
    prefix: bytes


def stream_rows(
    family: Rdict,
    errors: ReadErrors,
    location: KeyPrefix | None,
    low: bytes,
    high: bytes,
    on_slow: SlowStep,
    *,
    reverse: bool,
) -> Iterator[Row]:
    """Implements `LiveEngineView.stream`. Holding the `location` of a small space keeps its rows there."""
    prefix = b"" if location is None else location.prefix
    start = prefix + low
    end = prefix + high
    key_at = len(prefix)
    options = ReadOptions()
    options.set_iterate_upper_bound(end)
    rows = family.iter(options)
    previous = None
    try:
        began_ns = perf_counter_ns()
        if reverse:
            seek_below(rows, end)
        else:
            rows.seek(start)
        while True:
            took_ns = perf_counter_ns() - began_ns
            key = rows.key()
            if key is None:
                rows.status()
            if took_ns >= SLOW_STEP_NS:
                if reverse:
                    after = key[key_at:] + b"\x00" if key and key.startswith(prefix) else b""
                    on_slow(after, high if previous is None else previous, took_ns)
                else:
                    on_slow(
                        low if previous is None else previous + b"\x00", (end if key is None else key)[key_at:], took_ns
                    )
            if key is None or (reverse and key < start):
                return
            previous = key[key_at:]
            yield previous, rows.value()
            began_ns = perf_counter_ns()
            if reverse:
                rows.prev()
            else:
                rows.next()
    except Exception as error:
        raise errors.translated(error, "scanning") from error
    finally:
        del rows  # it points to `end` and `family`, and must not outlive them
