"""Real services grow, replace machines and shrink under load. The worlds `machines` and `shrink` add faults."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import click
import pytest
from click.testing import CliRunner
from flotta import AsyncClient
from flotta.command_line.commands import machines as machine_commands
from flotta.command_line.commands import tables
from flotta.command_line.declarations import command_settings
from flotta.command_line.overview import Guesses, gather
from flotta_cluster.error_info import ErrorReason
from flotta_proto.flotta.machines_pb2 import ProbeAddressRequest
from flotta_proto.flotta.machines_pb2_grpc import MachinesStub
from flotta_runtime.errors import DirectoryGivenUp
from grpc.aio import AioRpcError

from scripts.free_ports import free_address
from tests.harness.cluster.whole_cluster import KEY
from tests.harness.refusals import refusal_transcript as refusal_transcript
from tests.harness.refusals import refused_for
from tests.harness.waiting import TIMEOUT_S, until
from tests.integration.coordinator.coordinator_harness import Coordinators
from tests.integration.coordinator.server_machines import LocalMachine, lose

SHORT_PERIODS = {
    "flotta_coordinator.recovery.coordinator_recovery.OBJECTIONS_MS": 500,
    "flotta_coordinator.recovery.spare.POLL_MS": 200,
    "flotta_coordinator.roster.auto_grow.PERIOD_MS": 200,
    "flotta_coordinator.roster.roster_changes.LOOK_MS": 100,
    "flotta_coordinator.roster.service_reports.HEARD_MS": 0,
    "flotta_coordinator.core.health.known_gateways.HEARD_MS": 3_000,
    "flotta_runtime.rpc.coordinator_list.LOOK_S": 0.5,
    "flotta_admin.cluster.presence.PERIOD_S": 0.5,
    "flotta_gateway.other_gateways.PERIOD_MS": 500,
}


@pytest.fixture
async def machines(tmp_path, monkeypatch):
    for name, period in SHORT_PERIODS.items():
        monkeypatch.setattr(name, period)
    made = [LocalMachine(tmp_path, f"db{number}", f"127.0.0.{number + 1}") for number in range(1, 6)]
    reinstalled = LocalMachine(tmp_path, "db3-2", made[2].host)
    reinstalled.addresses = made[2].addresses
    yield [*made, reinstalled]
    await lose(*made, reinstalled)


async def run(machine, command, *words):
    app = click.Command(command.__name__, **command_settings(command))
    words = [*words, "--admin", f"http://127.0.0.1:{machine.admin.port}"]
    return await asyncio.to_thread(CliRunner().invoke, app, words, env={"FLOTTA_ADMIN_API_KEY": KEY})


async def until_findings(machine, *kinds):
    async def findings():
        return (await machine.web.get("/admin/cluster/findings")).json().get("findings", [])

    await until(findings, accept=lambda listed: {finding["kind"] for finding in listed} == set(kinds))


async def until_states(machine, **wanted):
    async def listed():
        return (await machine.web.get("/admin/machines")).json().get("machines", [])

    await until(listed, accept=lambda rows: wanted.items() <= {row["name"]: row["state"] for row in rows}.items())


def replicas(machine):
    state = machine.coordinator.store.state()
    return {state.tables[shard.table].name: len(shard.members) for shard in state.shards.values()}


def coordinators(machine):
    return sorted(member.node_id for member in machine.coordinator.store.state().recoveries.roster.members)


@asynccontextmanager
async def writing(client):
    """Writes keys for as long as the block runs. No call may fail, and no key be lost."""
    done = asyncio.Event()

    async def write():
        number = 0
        while not done.is_set():
            number += 1
            await client.put(f"key-{number}", b"")
            await asyncio.sleep(0.05)
        assert await client.count(prefix="key-") == number

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(write())
        yield
        done.set()


async def test_grow_under_load_then_retire_a_running_and_a_lost_machine(machines):
    db1, db2, db3, db4, _, reinstalled = machines
    await db1.start(join=())
    founder = (db1.addresses["coordinator"],)
    await db2.start(founder)
    await until_states(db2, db1="ACTIVE", db2="STANDBY")
    sizes = {"num_shards": 1, "replication_factor": 3}
    await until(lambda: db2.web.post("/admin/config/shard-init", json=sizes), accept=lambda reply: reply.is_success)

    async with AsyncClient(db2.addresses["gateway"], timeout_ms=20_000) as client, writing(client):
        await client.create_table("scratch", replicas=1)
        await client.queue("mail").put(b"job", delay_ms=86_400_000)  # a ready job would soon be noted as a backlog
        async with client.lock("report"):
            assert replicas(db1) == {"default": 1, "scratch": 1, "queues": 1, "ns/flotta-locks": 1}
        await until_findings(db2, "not-fault-tolerant", "no-archive")

        await db3.start(founder)
        grown = {"default": 3, "scratch": 1, "queues": 3, "ns/flotta-locks": 3}
        await until(lambda: replicas(db1), accept=grown.__eq__)
        raised = await run(db2, tables.set_replicas, "--all", "3", "--wait")
        assert raised.stdout == "the replication factor of 4 tables is 3 now\nevery shard has 3 replicas\n"
        await until_findings(db2, "no-archive")

        refused = await run(db2, machine_commands.retire, db1.host)
        assert "join another machine first" in refused.stderr
        await db4.start(founder)
        await until_states(db2, db4="ACTIVE")
        assert (await run(db2, machine_commands.retire, db1.host, "--wait")).stdout == "db1 is retired\n"
        with pytest.raises(DirectoryGivenUp, match="`flotta server` handles this itself"):
            await asyncio.wait_for(db1.coordinator.wait(), TIMEOUT_S)

        await lose(db1, db3)
        await until(lambda: db2.web.post(f"/admin/machines/{db3.host}/retire"), accept=lambda reply: reply.is_success)
        assert "db3 is being retired: no machine can take" in (await run(db2, machine_commands.list_)).stdout
        findings = (await db2.web.get("/admin/cluster/findings")).json()["findings"]
        assert ("retirement-stalled", "db3") in [(finding["kind"], finding["subject"]) for finding in findings]
        await client.create_table("meanwhile")
        await reinstalled.start((db2.addresses["coordinator"], db3.addresses["coordinator"]))
        await until_states(db2, db3="RETIRED")
        await until_findings(db2, "no-archive")
        await until(lambda: set(replicas(db2).values()) == {3})
        status = await gather([db2.addresses["gateway"]], founder, 20_000, guesses=Guesses(coordinators=True))
        assert {finding.kind for finding in status.findings if finding.is_problem} == set()
        assert status.fault_tolerance.machines == 1


async def test_one_machine_grows_to_five_and_shrinks_to_three_under_load(machines):
    db1, *others = five = machines[:5]
    await db1.start(join=())
    sizes = {"num_shards": 2, "replication_factor": 5}
    await until(lambda: db1.web.post("/admin/config/shard-init", json=sizes), accept=lambda reply: reply.is_success)
    gateways = ",".join(machine.addresses["gateway"] for machine in five)

    async with AsyncClient(gateways, timeout_ms=20_000) as client, writing(client):
        for machine in others:
            await machine.start((db1.addresses["coordinator"],))
        await until(lambda: replicas(db1), accept={"default": 5}.__eq__)
        spares = [machine for machine in others if f"coordinator-{machine.name}" not in coordinators(db1)]
        add = {f"coordinator-{machine.name}": machine.addresses["coordinator"] for machine in spares}
        change = partial(db1.web.post, "/admin/coordinators/change", json={"add": add})
        await until(change, accept=lambda reply: reply.is_success)
        await until(lambda: len(coordinators(db1)) == 5)

        refused = await run(db1, machine_commands.retire, "node-db5", "--shrink")
        assert "too few for the replicas of default" in refused.stderr
        await until_states(db1, db5="ACTIVE")
        await run(db1, tables.set_replicas, "--all", "3", "--wait")
        refused = await run(db1, machine_commands.retire, "node-db5")
        assert "`flotta server retire node-db5 --shrink`" in refused.stderr
        assert len(coordinators(db1)) == 5

        for machine in (five[4], five[3]):
            shrink = partial(db1.web.post, f"/admin/machines/{machine.host}/shrink")
            await until(shrink, accept=lambda reply: reply.is_success)
            repeated = await run(db1, machine_commands.retire, machine.host, "--shrink", "--wait")
            assert repeated.stdout == f"{machine.name} is retired\n"
            await lose(machine)
        await until(lambda: coordinators(db1) == ["coordinator-db1", "coordinator-db2", "coordinator-db3"])
        assert replicas(db1) == {"default": 3}
        refused = await run(db1, machine_commands.retire, "node-db3", "--shrink")
        assert "a cluster needs 3" in refused.stderr


@pytest.mark.parametrize("auto_grow", [True, False])
async def test_probe_reports_whether_an_address_accepts_connections(tmp_path, auto_grow):
    async with AsyncExitStack() as stack:
        group = Coordinators(tmp_path, 1, auto_grow=auto_grow)
        stack.push_async_callback(group.close)
        await group.start()
        client = group.client("c1")

        async def probe(address):
            request = ProbeAddressRequest(address=address)
            return (await MachinesStub(client.grpc).Probe(request, metadata=client.metadata, timeout=TIMEOUT_S)).error

        own_address = dict(group.peers)["c1"]
        with pytest.raises(AioRpcError, match="address: "):
            await probe("")
        if auto_grow:
            assert await probe(own_address) == ""
            assert await probe(free_address())
        else:
            with refused_for(ErrorReason.NOT_CONFIGURED, AioRpcError):
                await probe(own_address)
