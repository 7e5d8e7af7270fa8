"""Runs the native reader on the rows of one shard, without a replica."""

from types import SimpleNamespace
from typing import Any

from flotta_native import NodeScan, ScanReader
from flotta_proto.flotta.storage_pb2 import SCAN, Operation, ScanPart, ScanRange
from flotta_replica.merged_keys import KeyRanges
from flotta_storage.core.keys import DATA_PREFIX
from flotta_storage.scans.chunks import STEP_BYTES, STEP_KEYS, STEP_ROWS


def ranges_in(scan: ScanRange) -> KeyRanges:
    return KeyRanges(DATA_PREFIX, [b""], scan.start, scan.end, scan.reverse)


def read_part(
    view: Any, state: Any, scan: ScanRange, group_ms: int = 0, *, steps_max: int = 0, step_rows: int = STEP_ROWS
) -> ScanPart:
    """The chunk of a scan in the order of keys. With `steps_max`, it is stopped as on a busy node."""
    request = NodeScan.of(Operation(kind=SCAN, shard_id=state.shard_id, scan=scan).SerializeToString())
    assert request is not None
    shard: Any = SimpleNamespace(state=state, revision=0, group_ms=group_ms, wall_ms=lambda: 0, checks_locks=False)
    reader = ScanReader.of_rows(request, [shard], None, 0, [view.stream_ranges(ranges_in(scan))])
    chunk: Any = SimpleNamespace(views=[shard])
    steps = 0
    while not reader.ended:
        reader.step(chunk, step_rows, STEP_BYTES, STEP_KEYS, 1)
        steps += 1
        if steps == steps_max:
            reader.stop()
    return ScanPart.FromString(reader.serialised())
