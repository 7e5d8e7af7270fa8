"""Findings about tables with contended keys. Pure.

A client reserves keys only after it has lost a conflict. If its reservation has to queue, others want the same keys.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from flotta_cluster.text_format import name_some
from flotta_runtime.diagnosis.recurrences import Recurrences

QUEUED_PER_S: Final = 2.0  # fewer are ordinary


class Contention:
    """The recent reservations that had to queue."""

    def __init__(self) -> None:
        self._queued: Recurrences[str, None] = Recurrences()

    def add_queued(self, table_id: str, now_ms: int) -> None:
        self._queued.record(table_id, None, now_ms / 1000)

    def advice(self, table_name: Callable[[str], str], now_ms: int) -> str:
        tables = [
            f"table {table_name(table_id)} ({series.describe()})"
            for table_id, series in self._queued.lasting(now_ms / 1000)
            if series.per_second >= QUEUED_PER_S
        ]
        if not tables:
            return ""
        return (
            f"transactions keep conflicting on hot keys, and have to queue for them, in {name_some(tables)}; "
            "keep them short, spread their writes over more keys, or count with t.add"
        )
