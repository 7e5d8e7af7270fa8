"""Random changes of an embedded database's members, with nodes killed or closed as soon as each call has returned."""

from __future__ import annotations

import asyncio
import random

import pytest
from flotta_embedded import CommandError
from flotta_embedded.database.async_database import GROUP
from flotta_embedded.database.commands.registered_commands import RegisteredCommands
from flotta_embedded.database.layout import FOUNDERS_MAX, MEMBERS
from flotta_embedded.database.members import MemberList
from flotta_embedded.testing import Cluster, NodeDatabase
from flotta_embedded.testing.database_node import DatabaseNode
from flotta_replica.node.group import Founders
from flotta_replica.node.group_node import HAND_OVER_MS

from tests.simulation.embedded_seeds import seeds

pytestmark = pytest.mark.slow

STEPS = 6
TIMEOUT_MS = 60_000


class ChangingNode(DatabaseNode):
    record = b""  # the members that a new node has learned from another one

    def _member_list(self):
        members = MemberList(self._founders)
        if self.record:
            members.learn(self.record)
        return members

    def _follow_members(self, supervisor, membership):
        supervisor.spawn("members", membership.run())


class ChangingCluster(Cluster):
    _node_type = ChangingNode

    def __init__(self, nodes, seed):
        super().__init__(nodes=nodes, seed=seed)
        self.members = self.names

    def running(self):
        return [name for name in self.members if self.is_up(name)]

    async def add(self, caller):
        name = f"n{len(self.names)}"
        number = await self[caller].command("db.add_member", name, f"{name}:1", timeout_ms=TIMEOUT_MS)
        assert number > FOUNDERS_MAX
        await self[caller].command("db.admit", name, name, timeout_ms=TIMEOUT_MS)
        async with self[caller].read(timeout_ms=TIMEOUT_MS) as now:
            record = now.row(MEMBERS)
        peers = tuple((peer, f"{peer}:1") for peer in (*self.members, name))
        node = self._nodes[name] = ChangingNode(self, Founders(peers, name), self._failures.functions, number)
        node.record = record
        self._databases[name] = NodeDatabase(node, self._failures)
        node.start()
        await node.ask(lambda core: asyncio.sleep(0))
        self.members.append(name)

    async def remove(self, caller, name):
        node = self._nodes[caller]
        await node.ask(lambda core: node.membership.remove(name, TIMEOUT_MS))
        self.members.remove(name)

    async def stop(self, names, rng):
        """Kill or close each node. A leader that is closed first tries to hand over, as `GroupNode.leave` does."""
        closing = []
        for name in names:
            kill = rng.choice((self.crash, self.power_cut, None))
            if kill is None and self[name].is_leader:
                closing.append(name)
            else:
                (kill or self.crash)(name)
        for name in closing:
            await self._nodes[name].ask(lambda core: hand_over(core, rng))
            self.crash(name)


async def hand_over(core, rng):
    core.groups.transfer_leader(GROUP, rng.choice(core.machine.members().voters))
    until_ms = core.groups.now_ms() + HAND_OVER_MS
    while core.role.is_leader and core.groups.now_ms() < until_ms:  # noqa: ASYNC110 - the role has no event
        await asyncio.sleep(0.001)


async def change_members(cluster, rng):
    for step in range(STEPS):
        caller = rng.choice(cluster.running())
        if len(cluster.members) == 1 or (len(cluster.members) < 5 and rng.random() < 0.4):
            await cluster.add(caller)
        else:
            name = rng.choice(cluster.members)
            if 2 * len({*cluster.running()} - {name}) > len(cluster.members) - 1:
                await cluster.remove(caller, name)
            else:
                with pytest.raises(CommandError, match="NO_MAJORITY"):
                    await cluster.remove(caller, name)
        majority = rng.sample(cluster.members, len(cluster.members) // 2 + 1)
        await cluster.stop([name for name in cluster.names if name not in majority or rng.random() < 0.5], rng)
        for name in majority:
            if not cluster.is_up(name):
                cluster.restart(name)
        for name in majority:
            await cluster[name].command("db.put", "", b"step", b"%d" % step, timeout_ms=TIMEOUT_MS)


@seeds(3)
def test_running_majority_gets_a_leader_after_every_change(seed):
    rng = random.Random(seed)
    with ChangingCluster(rng.randint(1, 5), seed) as cluster:
        cluster.run(change_members(cluster, rng))


def test_member_is_removed_under_a_leader_that_takes_only_its_name(monkeypatch):
    find = RegisteredCommands.find

    def find_as_in_0_10(self, name, arguments):
        is_unknown = name == "db.remove_member" and len(arguments) > 1
        return "too many arguments" if is_unknown else find(self, name, arguments)

    async def remove_one(cluster):
        caller, other, leaving = cluster.members
        await cluster.remove(caller, leaving)
        with pytest.raises(CommandError, match=f"there are {caller}, {other}$"):
            await cluster.remove(caller, leaving)

    monkeypatch.setattr(RegisteredCommands, "find", find_as_in_0_10)
    with ChangingCluster(3, 1) as cluster:
        cluster.run(remove_one(cluster))
