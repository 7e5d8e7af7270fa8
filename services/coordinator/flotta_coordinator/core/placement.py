"""Nodes for the first replicas of a table: KvDB's round robin over the nodes, unless zones or machines forbid it.

Replica j of shard i is on `nodes[(i + j) mod N]` for j < min(replication factor, N). Replica 0 should lead, so
leaderships are spread evenly, too. KvDB knows no zones. If there are several zones, and one of them has several nodes,
the replicas of a shard go to as many zones as possible, and in turn to the nodes of a zone. Within a zone, the same
holds for machines. The same nodes and numbers give the same placement on every coordinator.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import cycle, islice

from flotta_coordinator.core.state import Node, NodeStatus

_Deal = Callable[[int], list[str]]  # returns this many different nodes, for the next shard


def candidates(nodes: Iterable[Node]) -> list[str]:
    """Sorted ids of the nodes that may get replicas now, by their records alone: see also `NodeRestrictions`."""
    return sorted(node.node_id for node in nodes if may_take_replicas(node))


def may_take_replicas(node: Node) -> bool:
    return node.placeable and node.status is NodeStatus.ALIVE and not node.draining


def awaited(nodes: Iterable[Node]) -> list[str]:
    """Sorted ids of nodes that were announced lately, and cannot take replicas yet."""
    return sorted(node.node_id for node in nodes if not node.placeable and node.status is NodeStatus.ALIVE)


def place(
    node_ids: Sequence[str],
    num_shards: int,
    replication_factor: int,
    zones: Mapping[str, str],
    machines: Mapping[str, str],
) -> list[tuple[str, ...]]:
    """The nodes of each shard's replicas, with the preferred leader first: the one that leads fewest. `zones` and
    `machines` are by node. A node without a machine counts as one of its own."""
    count = len(node_ids)
    copies = min(replication_factor, count)
    if not shared_zones(zones[node_id] for node_id in node_ids) and not machines_matter(zones, machines):
        return [tuple(node_ids[(shard + copy) % count] for copy in range(copies)) for shard in range(num_shards)]
    by_zone = _grouped(node_ids, zones)
    deal = _spreading(by_zone, lambda members: _within_zone(members, machines))
    index = {node_id: number for number, node_id in enumerate(node_ids)}
    leads: Counter[str] = Counter()
    placed = []
    for shard in range(num_shards):
        chosen = deal(copies)
        leader = min((leads[node_id], (index[node_id] - shard) % count, node_id) for node_id in chosen)[2]
        leads[leader] += 1
        placed.append((leader, *(node_id for node_id in chosen if node_id != leader)))
    return placed


def led_from(zone: str, placed: list[tuple[str, ...]], zones: Mapping[str, str]) -> list[tuple[str, ...]]:
    """The placement with each shard's leader in `zone`, if that has nodes. A shard without a replica there gets one in
    place of its first."""
    leads = {node_id: 0 for node_id in zones if zone and zones[node_id] == zone}
    if not leads:
        return placed
    result = []
    for chosen in placed:
        local = [node_id for node_id in chosen if node_id in leads]
        leader = min(local or leads, key=leads.__getitem__)
        leads[leader] += 1
        result.append((leader, *(node_id for node_id in (chosen if local else chosen[1:]) if node_id != leader)))
    return result


def shared_zones(zones: Iterable[str]) -> bool:
    """Are there several zones, and has one of them several nodes? Only then do zones matter for the placement."""
    sizes = Counter(zones)
    return len(sizes) > 1 and max(sizes.values()) > 1


def machines_matter(zones: Mapping[str, str], machines: Mapping[str, str]) -> bool:
    """Has a zone several machines, and one of them several nodes?"""
    return any(1 < len(_by_machine(members, machines)) < len(members) for members in _grouped(zones, zones).values())


def _grouped(node_ids: Iterable[str], domains: Mapping[str, str]) -> dict[str, list[str]]:
    members: dict[str, list[str]] = {}
    for node_id in node_ids:
        members.setdefault(domains[node_id], []).append(node_id)
    return members


def _within_zone(node_ids: list[str], machines: Mapping[str, str]) -> _Deal:
    by_machine = _by_machine(node_ids, machines)
    return _spreading(by_machine, _in_turn) if 1 < len(by_machine) < len(node_ids) else _in_turn(node_ids)


def _by_machine(node_ids: list[str], machines: Mapping[str, str]) -> dict[str, list[str]]:
    return _grouped(node_ids, {node_id: machines.get(node_id) or node_id for node_id in node_ids})


def _in_turn(node_ids: list[str]) -> _Deal:
    turns = cycle(node_ids)
    return lambda copies: list(islice(turns, copies))


def _spreading(members: Mapping[str, list[str]], within: Callable[[list[str]], _Deal]) -> _Deal:
    """No failure domain gets its second replica of a shard before every other one has its first, and so on. Those that
    hold the fewest replicas for their size come first. `within` chooses among the nodes of a domain."""
    inner = {domain: within(node_ids) for domain, node_ids in members.items()}
    queue = [(0.0, domain) for domain in sorted(members)]  # a heap: replicas per node of the domain
    held: Counter[str] = Counter()

    def deal(copies: int) -> list[str]:
        nonlocal queue
        chosen: list[str] = []
        later: list[tuple[float, str]] = []
        full: list[tuple[float, str]] = []  # domains in which every node has a replica of this shard
        turn = 1
        while len(chosen) < copies:
            if not queue:
                heapq.heapify(later)
                queue, later, turn = later, [], turn + 1
            _, domain = heapq.heappop(queue)
            chosen.append(domain)
            held[domain] += 1
            size = len(members[domain])
            (later if turn < size else full).append((held[domain] / size, domain))
        for entry in (*later, *full):
            heapq.heappush(queue, entry)
        nodes = {domain: iter(inner[domain](number)) for domain, number in Counter(chosen).items()}
        return [next(nodes[domain]) for domain in chosen]

    return deal
