"""Snapshots are exact and checked, and a restore takes effect as a whole or not at all, wherever the process dies."""

from __future__ import annotations

import contextlib
import zlib
from collections.abc import Callable
from pathlib import Path

import pytest
from flotta_consensus.api import Members
from flotta_embedded.testing import SimEngine
from flotta_replica.codec import encode_value
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.engine.small_engine import SmallEngine
from flotta_replica.errors import MachineError
from flotta_replica.machine import Machine
from flotta_replica.registry import Registry
from flotta_replica.snapshot import SnapshotParser

from tests.unit.replica.replica_harness import KEPT, Crashable, command, conf, make_registry, put, rows_of

pytestmark = pytest.mark.slow

MEMBERS = Members((1, 2, 3), (4,))


def filled(count: int = 50) -> Machine:
    machine = Machine.create(SimEngine(), "source", make_registry(), members=MEMBERS, revision_base=100)
    machine.apply_many(
        [put(2 + at, b"%d" % (at % 20), b"v" * at, stamp_ms=at, request_id=b"r%d" % at) for at in range(count)]
    )
    return machine


def stream(machine: Machine, chunk_bytes: int = 1 << 20) -> bytes:
    source = machine.snapshot()
    chunks = list(source.chunks(chunk_bytes))
    source.close()
    assert all(len(chunk) == chunk_bytes for chunk in chunks[:-1])
    assert 0 < len(chunks[-1]) <= chunk_bytes
    return b"".join(chunks)


def install(machine: Machine, content: bytes, source: Machine) -> None:
    sink = machine.restore()
    for at in range(0, len(content), 333):
        sink.write(content[at : at + 333])
    sink.commit(source.applied_index(), source.applied_term(), source.members())


def test_version_grows_with_each_change_of_the_rows(registry: Registry) -> None:
    machine = Machine.create_empty(SimEngine(), "m", registry)
    source = filled()
    changes = (
        lambda: install(machine, stream(source), source),
        lambda: machine.apply_many([put(52, b"0", b"a")]),
        machine.destroy,
    )
    for change in changes:
        before = machine.version
        change()
        assert machine.version > before


def test_rows_kept_in_memory_match_the_state(crashable: Crashable, registry: Registry) -> None:
    def check(machine: Machine) -> list[bytes | None]:
        row = [machine.view().get(key) for key in KEPT]
        assert [machine.kept_row(key) for key in KEPT] == row
        return row

    machine = Machine.create_empty(crashable.engine, "m", registry)
    assert check(machine) == [None, None]
    source = filled()
    install(machine, stream(source), source)
    (restored, _) = check(machine)
    assert restored is not None
    machine.apply_many([put(52, b"0", b"a"), put(53, b"1", b"b"), conf(54, 1, 2), put(55, b"0", b"c")])
    (written, epoch) = check(machine)
    assert written not in (None, restored)
    assert epoch is not None
    machine.apply_many([command(56, "wipe", encode_value([b"0", 9]))])
    assert check(machine)[0] is None
    machine.flush()()
    assert check(Machine.open(crashable.crash(), "m", registry)) == [None, epoch]
    with pytest.raises(KeyError):
        machine.kept_row(b"d1")


@pytest.mark.parametrize("chunk_bytes", [1, 7, 1000, 1 << 20])
def test_restored_replica_equals_its_source(crashable: Crashable, registry: Registry, chunk_bytes: int) -> None:
    source = filled()
    machine = Machine.create_empty(crashable.engine, "m", registry)
    content = stream(source, chunk_bytes)
    assert content == stream(source)
    install(machine, content, source)
    assert rows_of(machine.view()) == rows_of(source.view())
    assert machine.durable_index() == machine.applied_index() == 51
    machine = Machine.open(crashable.crash(), "m", registry)
    assert rows_of(machine.view()) == rows_of(source.view())
    assert (machine.members(), machine.group_time_ms(), machine.revision_base) == (MEMBERS, 49, 100)
    entry = put(52, b"0", b"next", stamp_ms=60)
    assert machine.apply_many([entry]) == source.apply_many([entry]) == [(152, 142)]
    assert stream(machine) == stream(source)


def test_snapshot_matches_its_index_despite_concurrent_writes(crashable: Crashable, registry: Registry) -> None:
    machine = Machine.create(crashable.engine, "m", registry, members=MEMBERS)
    machine.apply_many([put(2 + at, b"%04d" % at, b"v") for at in range(2000)])
    expected = rows_of(machine.view())
    source = machine.snapshot()
    parser = SnapshotParser()
    rows = []
    index = machine.applied_index()
    for at, chunk in enumerate(source.chunks(1000)):
        rows += parser.feed(chunk)
        machine.apply_many(
            [
                put(index + 1 + at, b"%04d" % (at * 37 % 3000), b"later"),
            ]
        )
        if at % 5 == 0:
            machine.flush()()
    source.close()
    assert parser.finished
    assert source.index == index
    assert parser.header is not None
    assert parser.header.index == index
    assert rows == [row for row in expected if not row[0].startswith(b"m")]


def test_readers_of_the_old_state_are_left_alone(crashable: Crashable, registry: Registry) -> None:
    machine = Machine.create(crashable.engine, "m", registry, members=MEMBERS)
    machine.apply_many([put(2, b"old", b"v")])
    before = rows_of(machine.view())
    frozen = machine.freeze()
    scan = machine.view().scan(b"", None)
    first = next(scan)
    late_flush = machine.flush()
    install(machine, stream(filled()), filled())
    assert rows_of(frozen) == before
    assert [first, *scan] == before
    assert late_flush() == 2
    assert machine.durable_index() == 51
    frozen.close()
    assert machine.view().get(b"dold") is None


def truncated(content: bytes) -> bytes:
    return content[:-1]


def truncated_early(content: bytes) -> bytes:
    return content[:10]


def emptied(content: bytes) -> bytes:
    return b""


def with_trailing_byte(content: bytes) -> bytes:
    return content + b"x"


def with_bad_magic(content: bytes) -> bytes:
    return b"X" + content[1:]


def with_bad_version(content: bytes) -> bytes:
    return content[:9] + b"\x09" + content[10:]


def with_bad_byte(content: bytes) -> bytes:
    middle = len(content) // 2
    return content[:middle] + bytes((content[middle] ^ 1,)) + content[middle + 1 :]


def with_bad_count(content: bytes) -> bytes:
    body = content[:-16]
    return body + b"\xff\xff\xff\xff" + (1).to_bytes(8, "big") + zlib.crc32(body).to_bytes(4, "big")


def _with_rows(content: bytes, *rows: tuple[bytes, bytes]) -> bytes:
    body = content[: 14 + int.from_bytes(content[10:14], "big")]
    for key, value in rows:
        body += len(key).to_bytes(4, "big") + len(value).to_bytes(4, "big") + key + value
    return body + b"\xff\xff\xff\xff" + len(rows).to_bytes(8, "big") + zlib.crc32(body).to_bytes(4, "big")


def with_unsorted_keys(content: bytes) -> bytes:
    return _with_rows(content, (b"db", b"1"), (b"da", b"1"))


def with_meta_row(content: bytes) -> bytes:
    return _with_rows(content, (b"ma", b"1"))


def with_bad_length(content: bytes) -> bytes:
    at = 14 + int.from_bytes(content[10:14], "big")
    return content[:at] + b"\xf0" + content[at + 1 :]


CORRUPTIONS: list[tuple[Callable[[bytes], bytes], str]] = [
    (truncated, "ends early"),
    (truncated_early, "ends early"),
    (emptied, "ends early"),
    (with_trailing_byte, "1 bytes after the end"),
    (with_bad_magic, "this is not a snapshot"),
    (with_bad_version, "format 9 is unknown"),
    (with_bad_byte, "snapshot"),
    (with_bad_count, "says it has 1 rows"),
    (with_unsorted_keys, "ascending order"),
    (with_meta_row, "own prefix"),
    (with_bad_length, "over the limit"),
]


def test_corrupt_stream_changes_nothing(crashable: Crashable, registry: Registry) -> None:
    source = filled()
    machine = Machine.create(crashable.engine, "m", registry, members=MEMBERS)
    before = rows_of(machine.view())
    for corrupt, reason in CORRUPTIONS:
        with pytest.raises(ValueError, match=reason):
            install(machine, corrupt(stream(source)), source)
        assert rows_of(machine.view()) == before, reason
        assert crashable.engine.spaces() == ["m@1"], reason
    install(machine, stream(source), source)
    assert rows_of(machine.view()) == rows_of(source.view())


def test_snapshot_that_contradicts_the_log_is_refused(crashable: Crashable, registry: Registry) -> None:
    source = filled()
    machine = Machine.create_empty(crashable.engine, "m", registry)
    for index, term, members in (
        (50, 1, MEMBERS),
        (51, 2, MEMBERS),
        (51, 1, Members((1, 2, 3))),
    ):
        sink = machine.restore()
        sink.write(stream(source))
        with pytest.raises(ValueError, match="snapshot"):
            sink.commit(index, term, members)
    sink = machine.restore()
    sink.write(stream(source))
    sink.commit(51, 1, Members((3, 2, 1), (4,)))
    assert machine.applied_index() == 51


def test_a_restore_never_goes_back(crashable: Crashable, registry: Registry) -> None:
    source = filled()
    machine = Machine.create(crashable.engine, "m", registry, members=MEMBERS)
    machine.apply_many([put(2 + at, b"a", b"b") for at in range(60)])
    before = rows_of(machine.view())
    with pytest.raises(MachineError, match="restored to 51"):
        install(machine, stream(source), source)
    machine.flush()()
    assert rows_of(Machine.open(crashable.crash(), "m", registry).view()) == before
    assert crashable.engine.spaces() == ["m@1"]


def test_an_aborted_or_forgotten_sink_leaves_nothing(crashable: Crashable, registry: Registry) -> None:
    machine = Machine.create(crashable.engine, "m", registry, members=MEMBERS)
    first = machine.restore()
    first.write(stream(filled())[:500])
    second = machine.restore()
    assert crashable.engine.spaces() == ["m@1", "m@2"]
    with pytest.raises(MachineError, match="after its end"):
        first.write(b"x")
    second.abort()
    second.abort()
    assert crashable.engine.spaces() == ["m@1"]


class Died(Exception):
    pass


class DieAt:
    """Dies at the nth pass of any point."""

    def __init__(self, passes: int) -> None:
        self.passes = passes
        self.reached = ""

    def reach(self, name: str) -> None:
        self.passes -= 1
        self.reached = name
        if self.passes == 0:
            raise Died(name)


def test_crash_during_restore_leaves_the_old_or_new_state(crashable: Crashable, registry: Registry) -> None:
    source = filled(3000)
    content = stream(source)
    after = rows_of(source.view())
    observed: dict[str, str] = {}
    for passes in range(1, 100):
        for leftover in crashable.engine.spaces():
            crashable.engine.drop(leftover)
        failpoints = DieAt(0)
        machine = Machine.create(crashable.engine, "m", registry, members=MEMBERS, failpoints=failpoints)
        machine.apply_many([put(2, b"old", b"v")])
        machine.flush()()
        before = rows_of(machine.view())
        failpoints.passes = passes
        try:
            install(machine, content, source)
        except Died as died:
            where = str(died)
        else:
            break
        engine = crashable.crash()
        machine = Machine.open(engine, "m", registry)
        rows = rows_of(machine.view())
        assert rows in (before, after)
        observed[where] = "old" if rows == before else "new"
        assert len(engine.spaces()) == 1, "the left-over was swept"
        install(machine, content, source)
        assert rows_of(machine.view()) == after
    assert observed == {
        "machine.restore_created": "old",
        "machine.restore_written": "old",
        "machine.restore_before_flush": "old",
        "machine.restore_flushed": "new",
        "machine.restore_dropped": "new",
    }


def test_interrupted_destroy_never_resurrects_an_older_state(registry: Registry) -> None:
    source = filled()
    failpoints = DieAt(0)
    engine = SimEngine(failpoints=failpoints)
    machine = Machine.create(engine, "m", registry, members=MEMBERS)
    older = rows_of(machine.view())
    install(machine, stream(source), source)
    engine.create("m@1")  # as if the restore had died before it dropped the old state
    engine.write("m@1", older, ())
    engine.flush("m@1")
    failpoints.passes = 2  # before and after the first drop
    with pytest.raises(Died, match="after_drop"):
        machine.destroy()
    engine.crash()
    reopened = Machine.open(engine, "m", registry)
    assert rows_of(reopened.view()) == rows_of(source.view())
    reopened.destroy()
    assert engine.spaces() == []


@pytest.mark.parametrize(("size_bytes", "is_shared"), [(0, True), ((64 << 20) - 1, True), (64 << 20, False)])
def test_a_large_snapshot_gets_files_of_its_own_at_once(tmp_path: Path, size_bytes: int, is_shared: bool) -> None:
    source = filled()
    with contextlib.closing(RocksEngine(tmp_path)) as engine:
        machine = Machine.create_empty(SmallEngine(engine), "target", make_registry())
        sink = machine.restore(size_bytes)
        sink.write(stream(source))
        sink.commit(source.applied_index(), source.applied_term(), source.members())
    with contextlib.closing(RocksEngine(tmp_path)) as engine:
        assert rows_of(Machine.open(SmallEngine(engine), "target", make_registry()).view()) == rows_of(source.view())
        (space,) = engine.spaces()
        assert engine.move_out(space) is is_shared
