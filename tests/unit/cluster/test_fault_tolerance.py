"""How many machines may fail, and what limits that."""

from __future__ import annotations

from collections import Counter
from itertools import combinations, product

from flotta_cluster.health.cluster_finding import ClusterFinding
from flotta_cluster.health.cluster_tolerance import cluster_tolerance
from flotta_cluster.health.fault_tolerance import fault_tolerance, placement_of, weakest_placements
from flotta_cluster.health.processes import CoordinatorAnswer, Peer
from flotta_proto.flotta.cluster_pb2 import ListNotesResponse
from flotta_proto.kvdb import coordinator_pb2 as pb

ONE = placement_of(1, ["db1"])
THREE = placement_of(3, ["db1", "db2", "db3"])
FIVE = placement_of(5, ["db1", "db2", "db3", "db4", "db5"])


def cluster(machines: str = "abc") -> pb.ClusterState:
    """A node on each machine, with a replica of `default` and of `queues`."""
    state = pb.ClusterState(partitioning=pb.PartitioningConfig(num_shards=1, replication_factor=3))
    state.tables.add(table_id="g10012", name="queues", num_shards=2, replication_factor=3)
    for number, machine in enumerate(machines):
        node = state.nodes[f"node-{number}"]
        node.node_id = f"node-{number}"
        node.status = pb.ALIVE
        node.detail.machine = machine
    for shard_id in ("shard-0", "g10012-0", "g10012-1"):
        state.shards[shard_id].CopyFrom(pb.ShardRecord(shard_id=shard_id, replicas=sorted(state.nodes)))
    return state


def test_count_matches_trying_every_set_of_machines():
    for members in range(1, 6):
        for placed in product("abc-", repeat=members):  # "-": the member is down
            sizes = Counter(machine for machine in placed if machine != "-")
            survived = [
                failures
                for failures in range(len(sizes) + 1)
                if all(sizes.total() - sum(lost) > members / 2 for lost in combinations(sizes.values(), failures))
            ]
            assert placement_of(members, sizes.elements()).may_fail == max(survived, default=0), placed


def test_weakest_shard_names_its_table():
    state = cluster()
    state.shards["g10012-1"].replicas[:] = ["node-0"]
    tolerance = fault_tolerance(weakest_placements(state), THREE)
    assert (tolerance.machines, tolerance.limiting_tables, tolerance.limited_by_coordinators) == (0, ("queues",), False)
    assert tolerance.text == "no machine may fail without an outage; limited by table queues (1 replica)"


def test_single_coordinator_limits_replicated_tables():
    tolerance = fault_tolerance(weakest_placements(cluster()), ONE)
    assert tolerance.text == "no machine may fail without an outage; limited by the coordinators (1 member)"


def test_three_replicas_limit_five_coordinators():
    tolerance = fault_tolerance(weakest_placements(cluster()), FIVE)
    assert tolerance.text == "1 machine may fail without an outage; limited by tables default, queues (3 replicas)"


def test_shared_machines_and_dead_nodes_use_up_the_tolerance():
    assert fault_tolerance(weakest_placements(cluster("aab")), THREE).text.endswith("(3 replicas on 2 machines)")
    state = cluster()
    state.nodes["node-1"].status = pb.DEAD
    tolerance = fault_tolerance(weakest_placements(state), THREE)
    assert tolerance.machines == 0 and tolerance.text.endswith("(3 replicas, 2 available)")


def tolerance_of(zones=("", "", ""), links=(), full=()):
    """Of three hosts, each with a node and a coordinator."""
    state = cluster()
    for number, zone in enumerate(zones):
        state.nodes[f"node-{number}"].MergeFrom(pb.NodeRecord(address=f"db{number}:8001", zone=zone))
    notes = ListNotesResponse(broken_links=[{"source": source, "target": target} for source, target in links])
    answers = [CoordinatorAnswer(Peer(f"db{number}:9001", "follower"), notes=notes) for number in range(3)]
    return cluster_tolerance(state, answers, [ClusterFinding("disk-nearly-full", name, "") for name in full])


def test_zones_count_where_two_are_declared():
    assert [tolerance_of(zones).zones for zones in (["", "", ""], "xxx", "xyy", "xyz")] == [None, None, 0, 1]
    assert tolerance_of("xyz").text.endswith("; 1 zone may fail")
    assert tolerance_of("xyy").text.endswith(
        "; but no zone may fail, because one zone has too many of the replicas of default, queues and of the "
        "coordinators (node-1, node-2 share y)"
    )


def test_broken_links_and_full_disks_use_up_the_tolerance_but_claim_no_outage():
    assert tolerance_of(links=[("db0:7000", "db1:8001"), ("db0:8001", "db1:9001")]).machines == 1
    assert tolerance_of(links=[("db0:9001", "db1:9001")]).text.endswith("the coordinators (3 members, 2 available)")
    every_link = list(combinations([f"db{number}:8001" for number in range(3)], 2))
    for tolerance in (
        tolerance_of(links=every_link[:1]),
        tolerance_of(links=every_link),
        tolerance_of(full=["node-0"]),
        tolerance_of(full=["node-0", "node-1"]),
    ):
        assert tolerance.text.startswith("no machine may fail without an outage; limited by tables default, queues")
