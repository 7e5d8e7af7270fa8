"""Plain gets and STRONG scans whose read barriers the Raft host has done already. They begin in the turn in which they
arrive, and the native code builds their replies.

A read that has to wait or to be refused is left to the request handler, which defines the right replies; tests compare
both.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from flotta_consensus.api import StateCorrupt
from flotta_native import GetRun

from flotta_storage.core.keys import DATA_PREFIX
from flotta_storage.reads.turn_reads import Later
from flotta_storage.replicas.read_gate import Closed, ShardView, open_view
from flotta_storage.requests.connection import Connection, FrameObserver
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.scans.scan_requests import ShardScanner

_BEHIND: Final = Closed.BEHIND


class FastPathReads:
    """Leaves all reads to the request handler before `attach` and after `detach`. `later` decides when a turn ends."""

    def __init__(self, shards: ShardAccess, observer: FrameObserver, later: Later) -> None:
        self._shards = shards
        self._observer = observer
        self._later = later
        self._scanner: ShardScanner | None = None

    def attach(self, scanner: ShardScanner) -> None:
        self._scanner = scanner

    def detach(self) -> None:
        self._scanner = None

    def take(self, frame: bytes, connection: Connection) -> bytes:
        """Take the reads of a frame, and return those that the request handler has to answer; empty: none is left.
        A frame that also has other requests is returned whole."""
        scanner = self._scanner
        if scanner is None or (run := GetRun.of(frame)) is None:
            return frame
        barriers = run.barriers
        has_caught_up = False
        parts_left = []
        answered = 0
        absent = 0
        for place, (shard_id, epoch, keys) in enumerate(run.parts()):
            view = self._open(barriers, shard_id, epoch)
            if view is _BEHIND and not has_caught_up:
                self._catch_up(barriers)
                has_caught_up = True
                view = self._open(barriers, shard_id, epoch)
            if not isinstance(view, ShardView) or (made := self._reply_to_gets(run, place, view, keys)) is None:
                parts_left.append(place)
                continue
            frames, missing = made
            view.replica.reads += len(keys)
            answered += len(keys)
            absent += missing
            connection.answer_frames(frames, len(keys))
        taken = answered
        scans_left: list[int] = []
        if scans := run.scans():
            self._catch_up(barriers)
            self._later(scanner.end_turn)
            scans_left, ended = scanner.begin_at_once(scans, partial(self._open, barriers), connection)
            taken += len(scans) - len(scans_left)
            answered += ended
        if taken:
            self._observer.frame(taken)
            self._observer.done(answered - absent, absent)
        return run.frame_of(parts_left, scans_left) if parts_left or scans_left else b""

    def _catch_up(self, barriers: Mapping[int, int]) -> None:
        """This can change any replica, so it invalidates all views."""
        for group, index in barriers.items():
            replica = self._shards.replicas.of_group(group)
            if replica is not None and replica.machine.applied_index() < index:
                self._shards.groups.catch_up(group)

    def _open(self, barriers: Mapping[int, int], shard_id: str, epoch: int) -> ShardView | Closed:
        replica = self._shards.replicas.of_shard(shard_id)
        if replica is None:
            return Closed.MOVED
        return open_view(replica, epoch, self._shards.stamps.of, barrier=barriers.get(replica.group, 0))

    def _reply_to_gets(
        self, run: GetRun, place: int, view: ShardView, keys: Sequence[bytes]
    ) -> tuple[list[bytes], int] | None:
        """The frames of the replies, and the number of absent keys; None: the request handler has to decide."""
        holds = view.replica.holds
        if self._shards.budget.full:
            return None
        if holds.committing and any(holds.committers_of(key[len(DATA_PREFIX) :]) for key in keys):
            return None
        try:
            if view.checks_locks and any(view.writers_of([key[len(DATA_PREFIX) :] for key in keys])):
                return None
            rows = view.rows.multi_get(keys)
        except StateCorrupt:
            return None
        made = run.replies(place, rows, view.revision, view.group_ms)
        # Most rows never expire, so the time is looked up only if one may.
        return made or run.replies(place, rows, view.revision, view.group_ms, view.wall_ms())
