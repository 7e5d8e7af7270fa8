"""Logs recorded by earlier releases replay to the same rows and results, however they are applied.

While a cluster is upgraded, nodes of both releases apply the same entries, and either may send its state to the other.
So every row must match at all times, including those waiting to be swept.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate, cycle
from pathlib import Path
from random import Random
from typing import Any

import pytest
from flotta_replica.engine import block_scans

from tests.harness.storage.model.registry import model_registry
from tests.releases.record import record
from tests.releases.recording import release_replica, release_shards
from tests.releases.recording import release_wire as wire
from tests.releases.recording.release_log import (
    SUFFIX,
    RecordedLog,
    digest_of_results,
    digest_of_rows,
    read_log,
    recorded_files,
)
from tests.releases.recording.release_replica import Replica, Snapshot, Start, command_names

pytestmark = pytest.mark.slow

FILES = recorded_files(SUFFIX)
ENGINES = ("simulated", "rocksdb")


class Replay:
    """A replica that applies a recorded log. At every mark that a batch ends at its rows must be that release's."""

    def __init__(self, log: RecordedLog, engine: str, folder: Path) -> None:
        self.log = log
        self._folder = None if engine == "simulated" else folder
        self._disks = 0
        self.replica = self._new(log.start)
        self._marks = {mark.applied: mark for mark in log.marks}
        self._results: dict[int, Any] = {}

    def apply_to(self, last: int) -> None:
        """One batch. After a restart it begins with what the replica had not flushed, and must come to the same."""
        index = self.replica.index
        results = self.replica.apply(self.log.between(index, last))
        for at, result in enumerate(results, index + 1):
            assert self._results.setdefault(at, result) == result, f"entry {at} came to something else the second time"
        if last in self._marks:
            self.compare(last)

    def compare(self, index: int) -> None:
        assert digest_of_rows(self.replica.rows()) == self._marks[index].rows, f"rows differ after entry {index}"

    def compare_results(self) -> None:
        last = 1
        for mark in self.log.marks:
            results = [self._results[index] for index in range(last + 1, mark.applied + 1)]
            assert digest_of_results(results) == mark.results, f"results of entries {last + 1} to {mark.applied} differ"
            last = mark.applied

    def replace(self, snapshot: Snapshot) -> None:
        """Continue with another replica, on another disk, restored from this one."""
        self.replica.close()
        self.replica = self._new(None)
        self.replica.restore(snapshot)

    def _new(self, start: Start | None) -> Replica:
        self._disks += 1
        return Replica(start, None if self._folder is None else self._folder / f"disk-{self._disks}")


def singly(log: RecordedLog) -> Iterator[int]:
    """Like the next two functions, returns the last index of each batch."""
    return iter(range(2, len(log.entries) + 2))


def as_recorded(log: RecordedLog) -> Iterator[int]:
    return iter([1 + total for total in accumulate(log.batches)])


def at_random(log: RecordedLog) -> Iterator[int]:
    """Often a few hundred together, and mostly to a mark."""
    random = Random(len(log.entries))
    marks = [mark.applied for mark in log.marks]
    most = max(1, len(marks) // 6)
    index = 1
    while index < marks[-1]:
        ahead = [mark for mark in marks if mark > index]
        index = random.choice(ahead[:most]) if random.random() < 0.7 else random.randrange(index, ahead[0]) + 1
        yield index


@pytest.fixture(autouse=True)
def every_step_is_long(monkeypatch: pytest.MonkeyPatch) -> None:
    """A replica remembers where it had to walk far. So it does everywhere, as after hours of deletions."""
    monkeypatch.setattr(block_scans, "LONG_STEP_NS", 0)


@pytest.fixture(params=FILES, ids=lambda path: f"{path.parent.name}-{path.name.removesuffix(SUFFIX)}")
def log(request: pytest.FixtureRequest) -> RecordedLog:
    return read_log(request.param)


def test_log_replays_to_the_recorded_state(log: RecordedLog, tmp_path: Path) -> None:
    """Entry by entry, so that every mark is compared. The tests below apply batches, also to RocksDB."""
    replay = Replay(log, "simulated", tmp_path)
    for last in singly(log):
        replay.apply_to(last)
    replay.compare_results()
    replay.replica.close()


def test_the_model_of_the_applier_replays_to_the_recorded_state(
    log: RecordedLog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So a random log on which the applier agrees with the model has the results of these releases."""
    monkeypatch.setattr(release_replica, "new_registry", model_registry)
    replay = Replay(log, "simulated", tmp_path)
    replay.apply_to(log.marks[-1].applied)
    replay.compare_results()
    replay.replica.close()


@pytest.mark.parametrize("engine", ENGINES)
def test_replay_matches_through_restarts_and_restores(log: RecordedLog, engine: str, tmp_path: Path) -> None:
    """Whatever a process keeps in memory about its rows must be there again, or not be needed."""
    replay = Replay(log, engine, tmp_path)
    steps = cycle(("flush", "go on", "reopen", "restore", "replace"))
    done = set()
    for last in at_random(log):
        if last <= replay.replica.index:
            continue
        replay.apply_to(last)
        step = next(steps)
        done.add(step)
        if step == "flush":
            replay.replica.flush()
        elif step == "reopen":
            replay.replica.reopen()
        elif step == "restore":
            replay.replica.restore(replay.replica.snapshot())
        elif step == "replace":
            replay.replace(replay.replica.snapshot())
    assert len(done) == 5
    replay.compare_results()
    replay.replica.close()


def test_lagging_replica_resumes_from_an_older_release_snapshot(log: RecordedLog, tmp_path: Path) -> None:
    replay = Replay(log, "rocksdb", tmp_path)
    lagging = [last for last in as_recorded(log) if last < log.snapshot.applied // 2]
    for last in lagging:
        replay.apply_to(last)
    replay.replica.restore(log.snapshot)
    replay.compare(log.snapshot.applied)
    for last in as_recorded(log):
        if last > log.snapshot.applied:
            replay.apply_to(last)
    assert replay.replica.index == log.marks[-1].applied
    replay.replica.close()


def test_unswept_row_is_detected(tmp_path: Path) -> None:
    """The digests see what they are there for."""
    log = read_log(FILES[0])
    for at, entry in enumerate(log.entries):
        if entry.payload and wire.name_of(entry.payload) == "kv.expire@1":
            log.entries[at] = entry._replace(payload=wire.expire(wire.stamp_of(entry.payload), 0))
    replay = Replay(log, "simulated", tmp_path)
    with pytest.raises(AssertionError, match="rows differ"):
        for last in as_recorded(log):
            replay.apply_to(last)


def test_current_release_replays_its_own_recording(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """So that it can be recorded when it is made: every command that it knows is in some log. It has fewer marks
    than a release's, because they take most of the time."""
    monkeypatch.setattr(release_shards, "MARK_EVERY", 300)
    monkeypatch.setattr(release_shards, "USUAL", command_names())
    for log in record().values():
        replay = Replay(log, "simulated", tmp_path)
        for last in at_random(log):
            replay.apply_to(last)
        replay.compare_results()
