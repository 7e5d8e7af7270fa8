"""`flotta status` takes the members from the cluster, so any one address is enough."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest
from flotta import UpgradeRequiredError
from flotta.command_line import overview
from flotta.command_line.endpoints import COORDINATORS_DEFAULT, GATEWAY_DEFAULT, Guesses
from flotta_cluster.health.overview import Overview
from flotta_cluster.health.processes import TOO_OLD, UNREACHABLE, CoordinatorAnswer, GatewayAnswer, Health, Peer
from flotta_proto.flotta.gateways_pb2 import Gateway, GatewayList
from flotta_proto.kvdb import coordinator_pb2 as pb

MEMBERS = ("db1:9001", "db2:9001", "db3:9001")


@dataclass
class Network:
    """A cluster whose first coordinator leads. `routes`: the process that each address leads to from here."""

    routes: dict[str, str] = field(default_factory=lambda: {one: one for one in (*MEMBERS, "db2:7000")})
    dead: tuple[str, ...] = ()
    too_old: tuple[str, ...] = ()
    is_earlier_release: bool = False
    gateways: tuple[str, ...] = ("db2:7000",)

    async def ask_coordinator(self, address: str, *_: object) -> CoordinatorAnswer:
        if address in self.too_old:
            raise UpgradeRequiredError(address)
        member = self.routes.get(address)
        if member is None or member in self.dead:
            return CoordinatorAnswer(Peer(address, UNREACHABLE))
        if member == "another cluster":
            return CoordinatorAnswer(Peer(address, "leader"), cluster_id="other", members=[address], member=address)
        leads = member == MEMBERS[0] and len(self.dead) < 2
        answer = CoordinatorAnswer(
            Peer(address, "leader" if leads else "follower"),
            cluster_id="one",
            members=MEMBERS,
            unreachable=self.dead,
            member="" if self.is_earlier_release and not leads else member,
        )
        if len(self.dead) > 1:
            return answer
        state = pb.ClusterState(map_version=1)
        state.nodes["node-1"].CopyFrom(pb.NodeRecord(node_id="node-1", status=pb.ALIVE))
        state.shards["shard-0"].CopyFrom(pb.ShardRecord(shard_id="shard-0", replicas=["node-1"], leader="node-1"))
        gateways = GatewayList(gateways=[Gateway(address=one) for one in self.gateways])
        return answer._replace(map=pb.GetShardMapResponse(state=state), nodes=pb.ListNodesResponse(), gateways=gateways)

    async def ask_gateway(self, address: str, **_: object) -> GatewayAnswer:
        if address in self.too_old:
            raise UpgradeRequiredError(address)
        if address not in self.routes:
            return GatewayAnswer(Peer(address, UNREACHABLE), Health(UNREACHABLE))
        health = Health("serving", remark="", address=self.routes[address], coordinators=MEMBERS)
        return GatewayAnswer(Peer(address, "serving"), health)


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Network:
    network = Network()
    monkeypatch.setattr(overview, "ask_coordinator", network.ask_coordinator)
    monkeypatch.setattr(overview, "ask_gateway", network.ask_gateway)
    return network


async def status(*coordinators: str, gateway: str = "") -> Overview:
    gateways = [gateway] if gateway else GATEWAY_DEFAULT
    guesses = Guesses(gateways=not gateway, coordinators=not coordinators)
    return await overview.gather(gateways, coordinators or COORDINATORS_DEFAULT, 1_000, guesses=guesses)


def kinds(found: Overview) -> list[tuple[str, str, bool]]:
    return [(finding.kind, finding.subject, finding.is_problem) for finding in found.findings]


@pytest.mark.parametrize("is_earlier_release", [False, True])
@pytest.mark.parametrize("local", MEMBERS[:2])
async def test_default_ports_of_no_member_are_not_reported(network: Network, local, is_earlier_release) -> None:
    network.is_earlier_release = is_earlier_release
    network.routes["localhost:9001"] = local
    found = await status()
    assert found.findings == ()
    assert sorted(network.routes[peer.address] for peer in found.coordinators) == list(MEMBERS)
    assert [peer.address for peer in found.gateways] == ["db2:7000"]


async def test_dead_coordinator_is_reported_without_being_named(network: Network) -> None:
    network.dead = ("db3:9001",)
    found = await status("db2:9001")
    assert kinds(found) == [("coordinator-down", "db3:9001", True)]
    assert found.fault_tolerance is not None
    assert found.fault_tolerance.text.endswith("the coordinators (3 members, 2 available)")


@pytest.mark.parametrize("dead", [(), ("db3:9001",)])
async def test_machine_that_returns_with_an_old_release_is_reported(network: Network, dead) -> None:
    network.too_old = ("db3:9001", "db2:7000")
    network.dead = dead
    found = await status("db2:9001")
    assert found.has_map
    problems = {finding.subject: finding.text for finding in found.findings if finding.is_problem}
    for address in network.too_old:
        assert TOO_OLD in problems[address]


async def test_cluster_of_an_old_release_is_refused(network: Network) -> None:
    network.too_old = MEMBERS
    with pytest.raises(UpgradeRequiredError):
        await status("db2:9001")


async def test_gateway_leads_to_the_coordinators(network: Network) -> None:
    found = await status(gateway="db2:7000")
    assert (found.findings, tuple(peer.address for peer in found.coordinators)) == ((), MEMBERS)


async def test_members_behind_a_forwarded_port_are_not_called_down(network: Network) -> None:
    network.routes = {"localhost:19001": "db2:9001", "db2:7000": "db2:7000", "db3:9001": "another cluster"}
    assert kinds(await status("localhost:19001")) == [
        ("coordinator-not-reached", "db1:9001", False),
        ("coordinator-not-reached", "db3:9001", False),
    ]


async def test_quorum_is_counted_over_the_members(network: Network) -> None:
    network.dead = MEMBERS[1:]
    wrong, quorum = (await status("db1:9001", "typo:9001", gateway="db2:7000")).problems
    assert wrong.startswith("coordinator typo:9001: unreachable; unless it is another address of one of the members")
    assert quorum.startswith("the coordinators lost quorum: 1 of 3 responds")
    assert "restart db2:9001, db3:9001 or" in quorum


async def test_cluster_without_any_gateway_has_a_problem(network: Network) -> None:
    network.gateways = ()
    assert kinds(await status("db1:9001")) == [("gateway-down", "localhost:7000", True)]


@pytest.mark.parametrize(("is_on_machine", "kind"), [(False, "gateway-not-reached"), (True, "gateway-down")])
async def test_machine_of_the_cluster_must_reach_all_gateways(network: Network, is_on_machine: bool, kind: str) -> None:
    network.gateways = ("db2:7000", "blocked:7000")
    found = await overview.gather(["db2:7000"], MEMBERS, 1_000, is_on_machine=is_on_machine)
    assert kinds(found) == [(kind, "blocked:7000", is_on_machine)]
