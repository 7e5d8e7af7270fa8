"""Compares a replica's index entries and counts with its rows, whenever it has applied log entries or restarted."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import lru_cache
from unittest.mock import patch

from flotta._core.paging import offsets
from flotta_consensus.api import LogEntry
from flotta_gateway.core import totals
from flotta_gateway.scans import scanner
from flotta_native import NodeScan
from flotta_proto.flotta.storage_pb2 import ANY, SCAN_EXTENDED, Operation, ScanPart, ScanRange
from flotta_sim.checkers import SafetyViolation
from flotta_sim.clock import stream
from flotta_storage.core.index_catalog import IndexPhase, ShardIndex
from flotta_storage.core.rows import RowHeader, header_of, value_of
from flotta_storage.indexes import build_commands, builder
from flotta_storage.replicas.read_gate import ANY_EPOCH, open_view
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.scans import chunks

from tests.harness.storage.index_oracle import Entry, complete, encode, extract
from tests.simulation.worlds.cluster.world import ClusterWorld
from tests.simulation.worlds.indexes.schema import INDEXES, LOADED_KEYS


@contextmanager
def small_steps(seed: int) -> Iterator[None]:
    """Builds and queries of a few rows take several steps, so that writes and faults meet them."""
    rng = stream(seed, "indexes/steps")
    step_rows = rng.choice((2, 5))
    with (
        patch.multiple(builder, STEP_ROWS=step_rows, SHORT_STEP_ROWS=step_rows, PAUSE_MS=rng.choice((2, 30))),
        patch.object(build_commands, "STEP_ENTRIES", rng.choice((2, build_commands.STEP_ENTRIES))),
        patch.multiple(chunks, STEP_KEYS=rng.choice((2, 100)), SPECIAL_KEYS_MAX=rng.choice((2, 100, 100))),
        patch.object(chunks, "STEP_ROWS", rng.choice((3, chunks.STEP_ROWS))),
        patch.object(chunks, "BLOCK_KEYS", rng.choice((1, 2, 5))),
        patch.object(offsets, "SMALL_OFFSET_MAX", 0),  # or the SDK would drop these few rows, and no shard skip any
        patch.object(scanner, "FIRST_ROWS", rng.choice((1, 3, scanner.FIRST_ROWS))),
        patch.multiple(totals, PAGE_BYTES_DEFAULT=1, SHARE_BYTES_MIN=rng.choice((1, 100, 10_000))),
    ):
        yield


@lru_cache(maxsize=4_096)
def _indexed(name: str, key: bytes, row: bytes) -> dict[bytes, Entry]:
    """The row's entries, by position."""
    header = header_of(row)
    entries = extract(INDEXES[name], key, value_of(row), header.create_ms, header.update_ms)
    return {(b"!" if values is None else encode(values)) + key: values for values in entries}


class ReplicaChecks:
    def __init__(self, cluster: ClusterWorld) -> None:
        self.headers: dict[bytes, set[RowHeader]] = defaultdict(set)  # by value
        self._cluster = cluster
        self._nodes = {node.number: node for node in cluster.storages}
        self._checked: set[tuple[int, int]] = set()  # the observer demands equal rows at one log index
        self._verified_at: dict[tuple[int, int], int] = {}  # log indexes, by group and index id
        cluster.observer.on_applied = self._applied

    def _applied(self, node: int, group: int, entries: Sequence[LogEntry]) -> None:
        self._cluster.shard_rules.applied(node, group, entries)
        replica = self._nodes[node].table.of_group(group)
        if replica is None:
            return
        self._check_count(replica)
        if (group, replica.machine.applied_index()) in self._checked:
            return
        self._checked.add((group, replica.machine.applied_index()))
        view = replica.machine.view()
        rows = {key[1:]: row for key, row in view.scan(b"d", b"e")}
        for row in rows.values():
            self.headers[value_of(row)].add(header_of(row))
        stored = {key for key, _ in view.scan(b"i", b"j")}
        for index in replica.indexes().indexes:
            prefix = b"i" + index.spec.id.to_bytes(8)
            expected = {prefix + position for row in rows.items() for position in _indexed(index.spec.name, *row)}
            if index.phase is not IndexPhase.FILLING and (missing := expected - stored):
                raise _violation(replica, f"{index.spec.name} lacks the entries {sorted(missing)}")
            stored -= expected
            self._check_verified(replica, index, rows)
            self._cluster.world.transcript.count("indexes_recomputed")
        if stored:
            raise _violation(replica, f"entries without a row or an index: {sorted(stored)}")

    def _check_count(self, replica: Replica) -> None:
        """Counts the rows or an index, in turn. So every kind of change meets remembered blocks, on followers too."""
        view = open_view(replica, ANY_EPOCH, passes_locks=True)
        if view is None:
            return
        specs = [None, *(index.spec for index in replica.indexes().indexes if index.phase is not IndexPhase.FILLING)]
        spec = specs[view.revision % len(specs)]
        rows = replica.machine.freeze()
        with closing(rows):
            live = [(key[1:], row) for key, row in rows.scan(b"d", b"e") if not header_of(row).expired(view.group_ms)]
        live = [(key, row) for key, row in live if view.state.owns(key)]
        scan = ScanRange(count_only=True, rows_max=10_000)
        expected = len(live)
        if spec is not None:
            scan.index_id = spec.id
            expected = sum(values is not None for row in live for values in _indexed(spec.name, *row).values())
        request = NodeScan.of(Operation(kind=SCAN_EXTENDED, scan=scan).SerializeToString())
        assert request is not None
        with closing(chunks.Chunk(request, [view], ANY)) as chunk:
            while not chunk.reader.ended:
                chunk.step()
            counted = ScanPart.FromString(chunk.reader.serialised()).count
        if counted != expected:
            raise _violation(replica, f"a count of {spec.name if spec else 'the rows'} is {counted}, not {expected}")
        self._cluster.world.transcript.count("counts_compared")

    def _check_verified(self, replica: Replica, index: ShardIndex, rows: dict[bytes, bytes]) -> None:
        """Loads and merges start another verification, but bring no duplicates here. Loaded rows may be invalid."""
        name, applied = (replica.group, index.spec.id), replica.machine.applied_index()
        if index.spec.checks_writes and index.phase is IndexPhase.READY:
            self._verified_at.setdefault(name, applied)
        if applied < self._verified_at.get(name, applied + 1):
            return
        state, now_ms = replica.state(), replica.machine.group_time_ms()
        live = [(key, row) for key, row in rows.items() if state.owns(key) and not header_of(row).expired(now_ms)]
        entries = {key: list(_indexed(index.spec.name, key, row).values()) for key, row in live}
        invalid = [key for key in entries if None in entries[key] and key not in LOADED_KEYS]
        if invalid and not INDEXES[index.spec.name].is_first_extraction:
            raise _violation(replica, f"the strict index {index.spec.name} has the invalid rows {invalid}")
        for values, count in Counter(values for own in entries.values() for values in complete(own)).items():
            if index.spec.unique and count > 1 and None not in values:
                raise _violation(replica, f"{count} live rows share {values} in the unique index {index.spec.name}")


def _violation(replica: Replica, problem: str) -> SafetyViolation:
    return SafetyViolation(f"{replica.shard_id} at {replica.machine.applied_index()}: {problem}")
