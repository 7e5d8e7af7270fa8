"""Keeps the ranges of a conditional commit off the rows of queues. Pure.

A condition or a step whose range spans those rows becomes two, one for each side, and their results are joined again.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from flotta_cluster.requests.range_rules import KeyRange
from flotta_proto.flotta import txn_pb2 as pb

from flotta._core.paging.queue_filter import around_queues, spares_queues


class QueueGaps:
    """The transaction `given` without the rows of queues. As in a table's `scan`, only `is_typed` hides them from
    scans."""

    def __init__(self, given: pb.Txn, *, is_typed: bool) -> None:
        self._given = given
        self._is_typed = is_typed

    def is_needed(self) -> bool:
        steps = (*self._given.success, *self._given.failure)
        return any(map(self._step_parts, steps)) or any(_parts(compare) for compare in self._given.compares)

    def txn(self) -> pb.Txn:
        txn = pb.Txn(success=self._split(self._given.success), failure=self._split(self._given.failure))
        for compare in self._given.compares:
            parts = _parts(compare)
            if not parts:
                txn.compares.append(compare)
            for part in parts:
                txn.compares.append(compare)
                _set_range(txn.compares[-1], part)
        return txn

    def results(self, response: pb.CommitResponse) -> list[pb.StepResult]:
        """One result for each of the given steps that ran, from the response to `txn`."""
        remaining = iter(response.results)
        steps = self._given.success if response.succeeded else self._given.failure
        return [
            _joined(next(remaining), next(remaining), step.get.limit) if self._step_parts(step) else next(remaining)
            for step in steps
        ]

    def _split(self, steps: Iterable[pb.Step]) -> list[pb.Step]:
        split = []
        for step in steps:
            parts = self._step_parts(step)
            if not parts:
                split.append(step)
            for part in parts:
                half = pb.Step()
                half.CopyFrom(step)
                _set_range(half.get if half.HasField("get") else half.delete, part)
                split.append(half)
        return split

    def _step_parts(self, step: pb.Step) -> Sequence[KeyRange]:
        """In the order of the step's rows. Empty if the step stays as it is."""
        if step.HasField("delete"):
            return _parts(step.delete, everything=True)
        if step.HasField("get") and (step.get.count_only or self._is_typed):
            return _parts(step.get)[:: -1 if step.get.reverse else 1]
        return ()


_Ranged = pb.Compare | pb.GetStep | pb.DeleteStep


def _parts(ranged: _Ranged, *, everything: bool = False) -> Sequence[KeyRange]:
    keys = KeyRange(start=ranged.key, end=ranged.range_end)
    return around_queues(keys) if ranged.HasField("range_end") and spares_queues(keys, everything=everything) else ()


def _set_range(ranged: _Ranged, keys: KeyRange) -> None:
    ranged.key = keys.start
    ranged.range_end = keys.end


def _joined(first: pb.StepResult, second: pb.StepResult, limit: int) -> pb.StepResult:
    if first.more:
        return first
    rows = [*first.rows, *second.rows]
    return pb.StepResult(count=first.count + second.count, rows=rows[: limit or None], more=second.more)
