"""Per-table metrics, and the limit on the number of tables that they name."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.monitoring.top_counters import OTHERS, SHOWN_MAX
from flotta_storage.metrics.table_metrics import TableMetrics

from tests.harness.manual_clock import ManualClock


def replica(shard_id: str, group: int, applied: int) -> Any:
    machine = SimpleNamespace(applied=applied)
    machine.entries_applied = lambda: machine.applied
    return SimpleNamespace(shard_id=shard_id, group=group, replica=100 + group, machine=machine)


class Node:
    """Replicas that a test changes, and what is scraped of them."""

    def __init__(self, *replicas: Any, leading: frozenset[int] = frozenset(), names: dict[str, str] | None = None):
        self.replicas = list(replicas)
        self._metrics = Metrics("storage")
        health: Any = SimpleNamespace(leading=leading)
        there: Any = self.replicas
        name_of = (names or {}).get if names else str
        self._metrics.registry.register(TableMetrics(there, health, name_of, ManualClock()))  # type: ignore[arg-type]

    def values(self, name: str) -> dict[str, float]:
        """By table."""
        lines = self._metrics.render().decode().splitlines()
        found = [line for line in lines if line.startswith(name + "{")]
        return {line.partition('table="')[2].partition('"')[0]: float(line.split()[-1]) for line in found}


def test_replicas_are_counted_by_the_names_of_their_tables() -> None:
    names = {"t10009": "orders", "t10010": "orders", "default": "default"}  # t10009 gives way to t10010
    there = [
        replica("shard-0", 1, 5),
        replica("shard-1", 2, 6),
        replica("t10009-0", 9, 70),
        replica("t10010-0", 10, 30),
    ]
    node = Node(*there, leading=frozenset({1, 10}), names=names)
    assert node.values("flotta_storage_table_applied_entries_total") == {"default": 11, "orders": 100}
    assert node.values("flotta_storage_table_replicas") == {"default": 2, "orders": 2}
    assert node.values("flotta_storage_table_shards_led") == {"default": 1, "orders": 1}


def test_removing_a_replica_does_not_lower_the_count() -> None:
    node = Node(replica("t1-0", 1, 50), replica("t1-1", 2, 7))
    assert node.values("flotta_storage_table_applied_entries_total") == {"t1": 57}
    del node.replicas[0]
    node.replicas[0].machine.applied += 1
    assert node.values("flotta_storage_table_applied_entries_total") == {"t1": 58}
    assert node.values("flotta_storage_table_replicas") == {"t1": 1}


def test_most_active_of_many_tables_is_shown() -> None:
    node = Node(*(replica(f"t{number}-0", number, 1_000) for number in range(1, SHOWN_MAX + 3)))
    name = "flotta_storage_table_applied_entries_total"
    before = node.values(name)
    assert (len(before), before[OTHERS]) == (SHOWN_MAX + 1, 2_000)
    assert node.values("flotta_storage_table_replicas")[OTHERS] == 2
    hidden = next(replica for replica in node.replicas if replica.shard_id.removesuffix("-0") not in before)
    hidden.machine.applied += 10
    after = node.values(name)
    assert after[hidden.shard_id.removesuffix("-0")] == 1_010
    assert (len(after), after[OTHERS]) == (SHOWN_MAX + 1, 2_000)
