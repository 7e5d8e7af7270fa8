"""The nodes of one machine are one failure domain: for placement, for `flotta status`, and for the cluster's time."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest
from flotta_cluster.health.findings import judge
from flotta_consensus.core.clock_bounds import PeerClocks
from flotta_coordinator import wire
from flotta_coordinator.core import codec
from flotta_coordinator.core.commands.node_commands import DrainNode, HelloNode, NodeObservation, ObserveNodes
from flotta_coordinator.core.commands.shard_commands import Rebalance
from flotta_coordinator.core.operations.operation_ends import ended
from flotta_coordinator.core.placement import place
from flotta_coordinator.core.results import CommandRejection
from flotta_coordinator.core.state import NodeStatus
from flotta_proto.flotta.cluster_pb2 import NodeHeartbeatRequest
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_storage.replicas.stamps import Stamps, SteadyClock
from hypothesis import given
from hypothesis import strategies as st

from tests.harness.cluster.planner_world import World

pytestmark = pytest.mark.slow

NOW_MS, HOUR_MS = 1_700_000_000_000, 3_600_000


def world_of(machines, shards=6):
    """One letter for each node; `-`: it reports no machine."""
    world = World()
    for number, machine in enumerate(machines, 1):
        world.join(f"n{number}", machine=machine.strip("-"))
    world.create(shards, 3)
    return world


def report(world, node_id, machine):
    world.do(HelloNode(node_id, f"{node_id}:1", "", f"store-{node_id}", "", machine=machine))


def pairs_on_one_machine(world):
    return sum(world.shared([one.node_id for one in shard.members])[1] for shard in world.state.shards.values())


def map_of(world):
    nodes = {node_id: wire.node_record(node) for node_id, node in world.state.nodes.items()}
    return pb.ClusterState(
        nodes=nodes, shards={name: wire.shard_record(one) for name, one in world.state.shards.items()}
    )


@given(st.lists(st.tuples(st.sampled_from("yz"), st.sampled_from("abc")), min_size=1, max_size=10), st.integers(1, 7))
def test_first_replicas_are_spread_over_zones_and_then_over_machines(where, replication_factor):
    nodes = {f"n{number}": zone_and_machine for number, zone_and_machine in enumerate(where)}
    zones, machines = ({name: both[part] for name, both in nodes.items()} for part in (0, 1))
    for chosen in place(sorted(nodes), 12, replication_factor, zones, machines):
        assert len(set(chosen)) == len(chosen) == min(replication_factor, len(nodes))
        in_zone, on_machine = Counter(zones[name] for name in chosen), Counter(nodes[name] for name in chosen)
        for unused in nodes.keys() - chosen:
            assert in_zone[zones[unused]] >= max(in_zone.values()) - 1
            neighbours = [count for (zone, _), count in on_machine.items() if zone == zones[unused]]
            assert on_machine[nodes[unused]] >= max(neighbours, default=0) - 1


def test_equal_machines_get_equal_shares_from_the_start():
    world = world_of("aaaabbbbcccc", shards=24)
    assert pairs_on_one_machine(world) == 0
    assert set(world.held().values()) == {6}
    world.converge(50)
    assert not world.moves


def test_upgraded_cluster_spreads_replicas_once_all_machines_are_reported():
    world = world_of("------")
    for number, machine in enumerate("aabbc", 1):
        report(world, f"n{number}", machine)
        world.converge(50)
    assert not world.moves
    report(world, "n6", "c")
    assert pairs_on_one_machine(world) == 6
    world.converge(200)
    assert pairs_on_one_machine(world) == 0
    assert set(world.held().values()) == {3}
    assert "has replicas that share a machine" in world.moves[0].reason


def test_single_host_and_changing_host_names_move_nothing():
    alone, containers = world_of("aaaaaa"), world_of("abcdef")
    assert alone.state.shards == containers.state.shards == world_of("------").state.shards
    for node_id in containers.state.nodes:
        report(containers, node_id, f"new-{node_id}")
    for world in (alone, containers):
        world.converge(50)
        assert not world.moves
        assert not judge(map_of(world))


def test_replacement_stays_on_the_machine_if_others_have_replicas():
    world = world_of("aabbcc")
    world.observe("n1", NodeStatus.DEAD)
    world.converge(200)
    assert (world.held()["n1"], world.held()["n2"], pairs_on_one_machine(world)) == (0, 6, 0)


@pytest.mark.parametrize(("flaps", "is_awaited"), [(0, True), (1, True), (3, False)])
def test_drain_waits_for_better_placed_new_node_unless_it_flaps(flaps, is_awaited):
    world = world_of("abbcc")
    world.converge(200)
    world.join("n6", machine="a")
    for _ in range(flaps):
        world.observe("n6", NodeStatus.SUSPECT)
        world.observe("n6", NodeStatus.ALIVE)
    world.do(DrainNode("n1", draining=True))
    most_pairs = 0
    for _ in range(world.policy.settle_ms // 1_000 + 30):
        world.run(1)
        most_pairs = max(most_pairs, pairs_on_one_machine(world))
    assert (world.held()["n1"], most_pairs) == (0, 0 if is_awaited else 6)


@pytest.mark.parametrize("planned", [False, True])
def test_only_unplanned_restarts_delay_balancing_and_rebalance_waits(planned):
    world = world_of("abc")
    world.converge(200)
    world.join("n4", machine="d")
    for _ in range(4):
        world.observe("n4", NodeStatus.SUSPECT)
        world.do(ObserveNodes((NodeObservation("n4", NodeStatus.ALIVE, 0, 0, planned),)))
    world.run(3 * world.policy.settle_ms // 1_000)
    assert bool(world.held()["n4"]) is planned
    world.do(Rebalance())
    assert bool(ended(world.state, world.view(), world.policy, ())) is planned


def test_status_advises_a_third_machine_until_there_is_one():
    world = world_of("aab", shards=2)
    (finding,) = judge(map_of(world))
    assert (finding.kind, finding.subject, finding.is_problem) == ("majority-on-one-machine", "a", False)
    assert "machine a has most replicas of 2 shards (shard-0" in finding.text
    world.join("n4", machine="c")
    world.converge(100)
    assert not judge(map_of(world))
    assert not world.state.notes, "earlier command lines would count an unknown note as a problem"


def test_machine_is_stored_only_once_it_is_reported():
    heartbeat = NodeHeartbeatRequest(address="n1:1", machine="a")
    assert wire.place(heartbeat).machine == "a"
    world = world_of("-bc")
    assert "machine" not in codec.to_plain(world.state.nodes["n1"])
    report(world, "n2", "")  # the hello of a restart
    assert world.state.nodes["n2"].machine == "b"


@pytest.mark.parametrize("machine", ["x" * 254, "a\nb"])
def test_an_unusable_name_is_refused(machine):
    refusal = World().submit(replace(HelloNode("n1", "n1:1", "", "store", ""), machine=machine))
    assert isinstance(refusal, CommandRejection) and refusal.field == "machine"


class FixedClock:
    def __init__(self, wall_ms):
        self.wall_ms, self.elapsed_ms = lambda: wall_ms, lambda: 0


@pytest.mark.parametrize("machines", ["aaaabc", "aaaabbcc", "aaaa--"])
def test_a_machine_with_a_wrong_clock_has_one_vote(machines):
    nodes = map_of(world_of(machines)).nodes
    walls_ms = {node.detail.node_num: NOW_MS + HOUR_MS * (node.detail.machine == "a") for node in nodes.values()}
    for own_num, wall_ms in walls_ms.items():
        peers = PeerClocks()
        for node_num in walls_ms.keys() - {own_num}:
            peers.heard(node_num, walls_ms[node_num], 0)
        stamps = Stamps(SteadyClock(FixedClock(wall_ms)), peers, 500, "node")
        stamps.set_machines(nodes, own_num)
        assert (stamps.now_ms(), bool(stamps.problem)) == (NOW_MS, wall_ms != NOW_MS)


def test_nodes_on_a_single_machine_still_outvote_a_wrong_clock():
    peers = PeerClocks()
    peers.heard(2, NOW_MS, 0)
    peers.heard(3, NOW_MS, 0)
    stamps = Stamps(SteadyClock(FixedClock(NOW_MS + HOUR_MS)), peers, 500, "n1")
    stamps.set_machines(map_of(world_of("aaa")).nodes, 1)
    assert stamps.now_ms() == NOW_MS
