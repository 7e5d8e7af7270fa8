"""Is a history of reads, appends and deletes strictly serializable? Pure.

Every value is a list of tags, and a write appends its own unique tag to the list that it has read. The changes of the
shards give the order of each key's versions, and the outcome of requests that were never answered. The history is
strictly serializable only if its graph of write-write, write-read, read-write and real-time dependencies has no cycle.

A key may be absent several times, and a read does not say which of these versions it saw. Those that would close a
cycle are ruled out, until no more can be.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import NamedTuple

from flotta_sim.checkers import SafetyViolation

Key = tuple[str, bytes]
"""A table, and a key in it."""
Tags = tuple[str, ...]
"""The value of a key; empty: it is absent."""
Lists = Mapping[Key, Tags]
Edges = dict[tuple[str, str], str]
"""What comes before what, and why."""

FIRST, LAST = "the beginning", "the end"


@dataclass(slots=True)
class Request:
    """A transaction, a get, or a conditional put or delete. `began` and `ended` are positions in the order of all
    events."""

    tag: str
    reads: Lists  # includes the keys that it writes
    writes: tuple[Key, ...]
    began: int
    ended: int = 0
    succeeded: bool | None = None  # None: unknown
    deletes: tuple[Key, ...] = ()  # those of `writes` that it deletes
    expiring: tuple[Key, ...] = ()  # those that it gives a TTL


class Version(NamedTuple):
    tags: Tags
    writer: str


def check_serial_order(
    requests: Sequence[Request], changes: Mapping[Key, Sequence[Tags]], snapshots: Sequence[Lists] = ()
) -> int:
    """Return how many requests took effect, or raise SafetyViolation.

    `changes`: each key's values, as watchers get them."""
    stored = {(key, tags[-1]) for key, reported in changes.items() for tags in reported if tags}
    done = [one for one in requests if one.succeeded or any((key, one.tag) in stored for key in one.writes)]
    possible = [one for one in requests if one.succeeded is None and one.writes == one.deletes]
    versions = {key: _versions(key, reported, done, possible) for key, reported in changes.items()}
    places = {(key, one.writer): at for key, found in versions.items() for at, one in enumerate(found)}
    for request in done:
        there = [key for key in request.writes if (key, request.tag) in places]
        if request.succeeded is False:
            raise SafetyViolation(f"{request.tag} was refused, but is in {there}")
        if len(there) < len(request.writes):
            raise SafetyViolation(f"{request.tag} has committed to {request.writes}, but is only in {there}")
    _check_graph(done, versions, places)
    spread = [request for request in done if len(request.writes) > 1]
    for snapshot in snapshots:
        _check_whole(spread, versions, places, snapshot)
    return len(done)


def _versions(
    key: Key, reported: Sequence[Tags], done: Sequence[Request], possible: Sequence[Request]
) -> list[Version]:
    """`possible`: unanswered requests that only delete, and so leave no tag."""
    writers = {one.tag: one for one in done if key in one.writes}
    deleters = {one.reads[key]: one.tag for one in writers.values() if key in one.deletes}
    may_go = {one.reads[key] for one in possible if key in one.deletes}
    found = [Version((), FIRST)]

    def expires(tags: Tags) -> bool:
        return bool(tags) and key in writers[tags[-1]].expiring

    def remove(tags: Tags) -> None:
        if tags not in deleters and tags not in may_go and not expires(tags):
            raise SafetyViolation(f"{key} has lost {tags[-3:]}, which no request deleted and which had no TTL")
        found.append(Version((), deleters.get(tags, f"the removal of {tags[-1]} from {key}")))

    for tags in reported:
        if found[-1].tags and len(tags) <= 1:  # an expired row may be replaced before it is swept
            remove(found[-1].tags)
        if not tags:
            continue
        if tags[-1] not in writers or any(one.writer == tags[-1] for one in found):
            raise SafetyViolation(f"{key} has a tag twice, or one that no request wrote there: {tags[-3:]}")
        if tags[:-1] != found[-1].tags:
            raise SafetyViolation(f"{key} changes from {found[-1].tags[-3:]} to {tags[-3:]}")
        found.append(Version(tags, tags[-1]))
    if expires(found[-1].tags):
        remove(found[-1].tags)
    return found


def _places_of(key: Key, tags: Tags, versions: Sequence[Version], reader: str) -> list[int]:
    """The versions that a read may have seen."""
    found = [at for at, version in enumerate(versions) if version.tags == tags]
    if not found:
        raise SafetyViolation(f"{reader} read {tags[-3:]} at the end of {key}, which was never stored")
    return found


def _check_graph(
    done: Sequence[Request], versions: Mapping[Key, Sequence[Version]], places: Mapping[tuple[Key, str], int]
) -> None:
    writers = {key: [*(one.writer for one in found), LAST] for key, found in versions.items()}
    edges = dict.fromkeys(_real_time(done), "")
    edges |= {pair: f"wrote {key} before the next" for key, found in writers.items() for pair in pairwise(found)}
    # A writer has read what it replaces, so the edges between writers cover that read.
    reads = {
        (request.tag, key): _places_of(key, tags, versions[key], request.tag)
        for request in done
        for key, tags in request.reads.items()
        if (key, request.tag) not in places
    }
    while reads:
        for (reader, key), seen in reads.items():
            edges[writers[key][seen[0]], reader] = f"wrote {key} before the next read it"
            edges[reader, writers[key][seen[-1] + 1]] = f"read {key} before the next wrote it"
        order, narrowed = _Order(edges), {}
        for (reader, key), seen in reads.items():
            chain = writers[key]
            left = [at for at in seen if not order.has(reader, chain[at]) and not order.has(chain[at + 1], reader)]
            if not left:
                raise SafetyViolation(f"{reader} found {key} absent, but each time that it was makes a cycle")
            narrowed[reader, key] = left
        if narrowed == reads:
            return
        reads = narrowed
    _Order(edges)


def _real_time(done: Sequence[Request]) -> Iterator[tuple[str, str]]:
    """A chain of the moments of all answers stands for the real-time edges, which would be quadratic."""
    ends = sorted(request.ended for request in done if request.succeeded)
    yield from ((f"@{before}", f"@{after}") for before, after in pairwise(ends))
    for request in done:
        if request.succeeded:
            yield request.tag, f"@{request.ended}"
        if earlier := bisect_left(ends, request.began):
            yield f"@{ends[earlier - 1]}", request.tag


class _Order:
    """The transitive closure of the edges. Raises SafetyViolation for a cycle."""

    def __init__(self, edges: Edges) -> None:
        earlier = defaultdict[str, list[str]](list)
        for before, after in edges:
            earlier[after].append(before)
        try:
            self._numbers = {name: at for at, name in enumerate(TopologicalSorter(earlier).static_order())}
        except CycleError as error:
            steps = [pair for pair in pairwise(error.args[1]) if not pair[0].startswith("@")]
            reported = "; ".join(f"{pair[0]} {edges[pair] or 'ended before the next began'}" for pair in steps)
            raise SafetyViolation(f"no serial order explains this cycle: {reported}") from None
        self._earlier = dict.fromkeys(self._numbers, 0)  # bit sets
        for name in self._numbers:
            for before in earlier[name]:
                self._earlier[name] |= self._earlier[before] | 1 << self._numbers[before]

    def has(self, before: str, after: str) -> bool:
        return bool(self._earlier[after] >> self._numbers[before] & 1)


def _check_whole(
    done: Sequence[Request],
    versions: Mapping[Key, Sequence[Version]],
    places: Mapping[tuple[Key, str], int],
    snapshot: Lists,
) -> None:
    """The snapshot has all writes of a request to its keys, or none."""
    seen = {key: _places_of(key, tags, versions[key], "a snapshot") for key, tags in snapshot.items()}
    for request in done:
        written = {key: places[key, request.tag] for key in request.writes if key in seen}
        has = [key for key, at in written.items() if seen[key][0] >= at]
        if has and any(seen[key][-1] < at for key, at in written.items()):
            raise SafetyViolation(f"a snapshot has half of {request.tag}: only {has} of {[*written]}")
