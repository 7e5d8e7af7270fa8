"""Writes to a simulated node on the fast path: into the log without Python, and answered by the host if it can."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from flotta_native import FastPathLanes
from flotta_proto.flotta.storage_pb2 import DELETE, PUT, Operation, OperationFrame, ReplyFrame
from flotta_replica.machine import Machine
from flotta_storage.core.shard_state import read_state
from flotta_storage.core.writes import Write, WriteKind, WriteResult
from flotta_storage.serving.fast_path_lanes import MergedIds, UntimedIds

from tests.harness.sim.process import SimProcess
from tests.simulation.worlds.shards.model import Answer

LINK = 1
VALUE_BYTES_MAX = 1 << 20

AnswerCallback = Callable[[Answer, int], None]
"""Takes what a put came to, and its index."""


class Lane:
    """Of one incarnation of a process, for all of its groups."""

    def __init__(self, process: SimProcess) -> None:
        self._process = process
        self._puts = FastPathLanes()
        self._puts.add_link(LINK)
        self._brought_ids = MergedIds()
        self._untimed_ids = UntimedIds()
        self._bases: dict[int, int] = {}  # by group: what revisions are more than indices
        self._waiting: dict[int, tuple[int, AnswerCallback, Callable[[], None]]] = {}
        self._calls = 0
        process.driver.on_answer = self._answered
        process.driver.on_fast_path(_check)
        process.driver.on_undecided(self._applied)

    def take(self, group: int, write: Write, on_answer: AnswerCallback, otherwise: Callable[[], None]) -> bool:
        """Whether the host has it. `otherwise`: what to do if it gives it back."""
        self._calls += 1
        if self._calls % 4 == 0:  # so that proposals of the application come between those of the lane
            return False
        operation = Operation(call=self._calls, shard_id=str(group), epoch=write.epoch, key=write.key)
        operation.kind, operation.ttl_ms = DELETE if write.delete else PUT, write.ttl_ms
        operation.if_version_equals, operation.if_not_exists = write.if_version_equals, write.if_not_exists
        operation.value, operation.request_id = write.value, write.request_id.decode()
        self._waiting[self._calls] = (group, on_answer, otherwise)
        frame = OperationFrame(operations=[operation]).SerializeToString()
        if self._puts.frame(self._process.host, LINK, frame, self._process.now_ms * 1_000):
            del self._waiting[self._calls]
            return False
        self._process.wake()
        return True

    def open(self, group: int, machine: Machine, stamp_ms: int) -> None:
        """For a moment, if the group is led here."""
        role, state = self._process.driver.role(group), read_state(machine.view())
        if role is None or not role.is_leader or state is None:
            return
        applied = machine.applied_index()
        self._bases[group] = machine.revision(applied) - applied
        self._puts.open_lane(
            str(group),
            group,
            epoch=state.epoch,
            applied=applied,
            unlocked=applied,
            revision_base=self._bases[group],
            group_ms=machine.group_time_ms(),
            ids_until_ms=self._brought_ids.until_ms(group, state.epoch, machine),
            promoted_ms=0,
            time_ms=stamp_ms,
            stamp_ms=stamp_ms,
            value_bytes_max=VALUE_BYTES_MAX,
            no_untimed_ids_at=self._untimed_ids.none_at(group, machine),
            now_us=self._process.now_ms * 1_000,
        )

    def _applied(self, group: int, operations: bytes, results: Mapping[int, WriteResult | None]) -> bytes:
        taken = OperationFrame.FromString(operations).operations
        for operation, (index, result) in zip(taken, results.items(), strict=True):
            _, on_answer, _ = self._waiting.pop(operation.call)
            if result is not None:
                self._process.world.transcript.count("undecided_writes")
                on_answer(Answer(result.kind.name, result.revision, result.version, result.duplicate), index)
        return b""

    def _answered(self, link: int, frame: bytes, is_request: bool) -> None:
        count = self._process.world.transcript.count
        if is_request:
            for operation in OperationFrame.FromString(frame).operations:
                self._waiting[operation.call][2]()
                del self._waiting[operation.call]
                count("puts_given_back")
            return
        for reply in ReplyFrame.FromString(frame).replies:
            group, on_answer, _ = self._waiting.pop(reply.call)
            if reply.version:  # otherwise it was lost, or is in doubt: the client has a deadline of its own
                count("puts_without_python")
                on_answer(Answer("OK", reply.revision, reply.version), reply.revision - self._bases[group])


def _check(revisions: Sequence[int], results: Sequence[WriteResult]) -> None:
    """The answers to clients match what was applied."""
    for revision, result in zip(revisions, results, strict=True):
        if result != WriteResult(WriteKind.OK, revision, revision):
            raise RuntimeError(f"a put was answered with revision {revision}, and came to {result}")
