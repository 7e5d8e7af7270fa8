"""Is a history of reads and appends strictly serializable? Pure.

Every value is a list of tags, and a write appends its own unique tag to the list that it has read. So the final lists
show the order of each key's writes, and the outcome of every request that was never answered. The history is strictly
serializable if its graph of write-write, write-read, read-write and real-time dependencies has no cycle.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

from flotta_embedded.testing.checkers import SafetyViolation

Key = tuple[str, bytes]
"""A table, and a key in it."""
Lists = Mapping[Key, tuple[str, ...]]


@dataclass(slots=True)
class Request:
    """A transaction, a get or a conditional put. `began` and `ended` are positions in the order of all events."""

    tag: str
    reads: Lists  # includes the keys that it writes
    writes: tuple[Key, ...]
    began: int
    ended: int = 0
    succeeded: bool | None = None  # None: unknown


def check_serial_order(requests: Sequence[Request], final: Lists) -> int:
    """Raises SafetyViolation. Returns how many requests took effect."""
    done = [request for request in requests if _took_effect(request, final)]
    writes = {(key, request.tag) for request in done for key in request.writes}
    for key, tags in final.items():
        if len(set(tags)) < len(tags) or any((key, tag) not in writes for tag in tags):
            raise SafetyViolation(f"{key} has a tag twice, or one that no request wrote there: {tags}")
    edges = {(before, after): why for before, after, why in _edges(done, final) if before != after}
    graph = TopologicalSorter[str]()
    for before, after in edges:
        graph.add(after, before)
    try:
        graph.prepare()
    except CycleError as error:
        steps = [f"{pair[0]} {edges[pair]}" for pair in pairwise(error.args[1]) if edges[pair]]
        raise SafetyViolation(f"no serial order explains this cycle: {'; '.join(steps)}") from None
    return len(done)


def check_whole(requests: Sequence[Request], snapshot: Lists) -> None:
    """The snapshot has all writes of a request to its keys, or none."""
    for request in requests:
        has = {key: request.tag in snapshot[key] for key in request.writes if key in snapshot}
        if len(set(has.values())) > 1:
            raise SafetyViolation(f"a snapshot has half of {request.tag}: {has}")


def _took_effect(request: Request, final: Lists) -> bool:
    there = [key for key in request.writes if request.tag in final[key]]
    if there and request.succeeded is False:
        raise SafetyViolation(f"{request.tag} was refused, but is in {there}")
    if (there or request.succeeded) and len(there) < len(request.writes):
        raise SafetyViolation(f"{request.tag} has committed to {request.writes}, but is only in {there}")
    return bool(there or request.succeeded)


def _edges(done: Sequence[Request], final: Lists) -> Iterator[tuple[str, str, str]]:
    """What comes before what, and why. Writers read what they replace, so that covers write-write edges."""
    # A chain of the moments of all answers stands for the real-time edges, which would be quadratic.
    ends = sorted(request.ended for request in done if request.succeeded)
    yield from ((f"@{before}", f"@{after}", "") for before, after in pairwise(ends))
    for request in done:
        if request.succeeded:
            yield request.tag, f"@{request.ended}", "ended before the next began"
        if earlier := bisect_left(ends, request.began):
            yield f"@{ends[earlier - 1]}", request.tag, ""
        for key, seen in request.reads.items():
            tags = final[key]
            if tags[: len(seen)] != seen:
                raise SafetyViolation(f"{request.tag} read {seen[-3:]} at the end of {key}, which ends up as {tags}")
            if seen:
                yield seen[-1], request.tag, f"wrote {key}, and the next read that"
            if len(seen) < len(tags):
                yield request.tag, tags[len(seen)], f"read {key} before the next wrote it"
