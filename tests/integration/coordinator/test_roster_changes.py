"""Real coordinators are added and removed. The world `roster` does the same under faults."""

from __future__ import annotations

import asyncio
import json
import shutil
from unittest import mock

import grpc.aio
import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_coordinator.app import launch
from flotta_coordinator.core.roster.change_steps import Wait
from flotta_coordinator.recovery.coordinator_recovery import QuorumRecovery
from flotta_proto.flotta import cluster_pb2
from flotta_proto.flotta import roster_pb2 as pb
from flotta_proto.flotta.roster_pb2_grpc import RosterChangesStub, RosterStub
from flotta_runtime.errors import StartupError

from tests.harness.refusals import has_reason, refused_for
from tests.harness.refusals import refusal_transcript as refusal_transcript
from tests.harness.waiting import until
from tests.integration.coordinator.coordinator_harness import CALL_S, Coordinators
from tests.integration.coordinator.coordinator_recovery import RecoveryClient


class GrowingCluster(Coordinators):
    """c1 is configured to be alone. Calls go to `contact`."""

    contact = "c1"

    def settings(self, name):
        return super().settings(name, peers=self.peers[:1] if name == "c1" else self.peers)

    async def call(self, method, request, stub=RosterChangesStub):
        client = self.client(self.contact)
        call = getattr(stub(client.grpc), method)
        return await call(request, metadata=client.metadata, timeout=CALL_S, wait_for_ready=True)

    async def grow(self):
        return await self.call("Begin", pb.BeginRosterChangeRequest(add=dict(self.peers[1:])))

    async def until_voters(self, *names):
        async def is_reached():
            status = await self.call("Get", pb.GetRosterRequest())
            return not status.roster.target and tuple(status.voters) == names

        await until(is_reached, f"only {names} vote", retry_on=(grpc.aio.AioRpcError,))

    async def until_removed(self, *names):
        for name in names:
            with pytest.raises(StartupError, match=f"{name} was removed from the coordinators"):
                await asyncio.wait_for(self.apps[name].wait(), CALL_S)
            await self.stop(name)

    async def lose(self, name):
        await self.stop(name)
        shutil.rmtree(self.root / name)


@pytest.fixture
async def growing(tmp_path, monkeypatch):
    monkeypatch.setattr("flotta_coordinator.recovery.coordinator_recovery.OBJECTIONS_MS", 200)
    monkeypatch.setattr("flotta_coordinator.roster.roster_changes.LOOK_MS", 50)
    monkeypatch.setattr("flotta_replica.node.member_changes.LOOK_MS", 50)
    monkeypatch.setattr("flotta_coordinator.roster.service_reports.HEARD_MS", 0)
    cluster = GrowingCluster(tmp_path, 3)
    try:
        await cluster.start("c1")
        for name in ("c2", "c3"):
            cluster.apps[name] = await launch(cluster.settings(name))
            await until(lambda app=cluster.apps[name]: "waiting to be added" in app.readiness()[1], f"{name} waits")
        await cluster.leader()
        yield cluster
    finally:
        await cluster.close()


async def test_grow_replace_and_remove_the_founder(growing):
    await growing.grow()
    await growing.until_voters("c1", "c2", "c3")
    assert (await growing.grow()).roster.version == 2
    for name, is_outdated in (("c1", True), ("c2", False)):
        survey = await RecoveryClient(growing.client(name)).survey()
        notices = {notice.kind: notice.text for notice in survey.notices}
        assert ("found a second cluster" in notices.get("peers-outdated", "")) == is_outdated
    await growing.lose("c3")
    assert "c3 is marked as lost" in await RecoveryClient(growing.client("c1")).given_up("c3")
    await growing.start("c3")
    await growing.until_voters("c1", "c2", "c3")
    growing.contact = "c3"
    await growing.call("Begin", pb.BeginRosterChangeRequest(remove=["c1", "c2"]))
    await growing.until_voters("c3")
    await growing.until_removed("c1", "c2")
    await growing.stop("c3")
    await growing.start("c3")
    await growing.until_voters("c3")


async def test_copy_from_before_the_change_exits_and_stays_refused(growing):
    await growing.stop("c1")
    copy = shutil.copytree(growing.root / "c1", growing.root / "copy")
    await growing.start("c1")
    await until(growing.grow, "the new coordinators have reported", retry_on=(grpc.aio.AioRpcError,))
    await growing.until_voters("c1", "c2", "c3")
    await growing.lose("c1")
    copy.rename(growing.root / "c1")
    growing.apps["c1"] = await launch(growing.settings("c1"))
    with pytest.raises(StartupError, match="from before coordinators were added"):
        await asyncio.wait_for(growing.apps["c1"].wait(), CALL_S)
    await growing.stop("c1")
    with pytest.raises(StartupError, match="from before coordinators were added"):
        await launch(growing.settings("c1"))


async def test_copy_from_during_the_change_never_leads(growing):
    with mock.patch("flotta_coordinator.core.roster.change_steps.next_step", return_value=Wait("paused")):
        await growing.grow()
        await growing.stop("c1")
    copy = shutil.copytree(growing.root / "c1", growing.root / "copy")
    await growing.start("c1")
    await growing.until_voters("c1", "c2", "c3")
    await until(lambda: growing.apps["c2"].store.state().recoveries.roster.version == 2, "c2 has the new roster")
    await growing.lose("c1")
    copy.rename(growing.root / "c1")
    app = await launch(growing.settings("c1"))
    growing.apps["c1"] = app
    with pytest.raises(StartupError, match="from before coordinators were added"):
        await asyncio.wait_for(app.wait(), CALL_S)
    assert app.member.leadership.session is None


async def test_recovery_keeps_the_roster(growing):
    await growing.grow()
    await growing.until_voters("c1", "c2", "c3")
    await growing.lose("c2")
    await growing.lose("c3")
    await growing.stop("c1")
    await growing.start("c1")
    client = RecoveryClient(growing.client("c1"))
    await client.recover(await client.survey(), "c2", "c3")
    await growing.start("c2", "c3")
    await growing.until_voters("c1", "c2", "c3")


async def test_refused_change_leaves_the_directory_readable_by_older_releases(growing):
    with pytest.raises(grpc.aio.AioRpcError, match="1, 3 or 5"):
        await growing.call("Begin", pb.BeginRosterChangeRequest(add=dict(growing.peers[1:2])))
    assert json.loads((growing.root / "c1/coordinators.json").read_text()) == {"format": 1, "coordinators": ["c1"]}
    assert growing.apps["c1"].store.state().recoveries.roster.version == 0


@mock.patch("flotta_coordinator.core.roster.change_steps.STUCK_AFTER_MS", 0)
async def test_stuck_change_is_reported_and_can_be_cancelled(growing):
    client = growing.client("c1")

    async def problems():
        listed = await client.cluster.ListNotes(cluster_pb2.ListNotesRequest(), timeout=CALL_S)
        return "".join(note.text for note in listed.notes if note.kind == "roster-change-stuck")

    async def waits_for_node():
        return "not yet known to node-1" in await problems()

    await client.hello("node-1", "store-1")
    await growing.grow()
    await until(waits_for_node, "the change waits for the node")
    assert (await growing.grow()).voters == ["c1"]
    assert "are being changed" in await RecoveryClient(client).replace("c2")
    await growing.call("Cancel", pb.CancelRosterChangeRequest())
    await growing.until_removed("c2", "c3")
    await growing.until_voters("c1")
    assert await problems() == ""
    with refused_for(ErrorReason.OPERATION_FINISHED, grpc.aio.AioRpcError):
        await growing.call("Cancel", pb.CancelRosterChangeRequest())


async def test_coordinator_that_was_removed_too_reports_the_new_roster(growing, monkeypatch):
    """The asker would otherwise be advised to come back with an empty data directory."""
    monkeypatch.setattr(QuorumRecovery, "check_objections", mock.AsyncMock())  # so that neither exits

    async def survey(name, **fields):
        client = growing.client(name)
        request = pb.RosterSurveyRequest(**fields)
        return await RosterStub(client.grpc).Survey(request, metadata=client.metadata, timeout=CALL_S)

    async def have_joined():
        return all([(await survey(name)).applied_index for name in ("c2", "c3")])

    await growing.client("c1").hello("node-1", "store-1")  # the change waits for this node
    await growing.grow()
    await until(have_joined, "c2 and c3 have joined")
    asker = (await survey("c2")).identity
    await growing.call("Cancel", pb.CancelRosterChangeRequest())
    await growing.until_voters("c1")
    # The leader may remove c3 before it has sent it the cancellation.
    monkeypatch.setattr(growing.apps["c3"].member.store, "state", growing.apps["c1"].member.store.state)
    answer = await survey("c3", **{"from": asker})
    assert answer.given_up
    assert [member.node_id for member in (*answer.roster.members, *answer.roster.target)] == ["c1"]


async def test_address_is_contacted_only_after_a_coordinator_reports_it(growing):
    contacted = asyncio.Event()

    def accept(reader, writer):
        contacted.set()
        writer.close()

    await growing.grow()
    await growing.until_voters("c1", "c2", "c3")
    async with await asyncio.start_server(accept, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        swap = pb.BeginRosterChangeRequest(add={"c4": address}, remove=["c1"])
        for request in (swap, pb.BeginRosterChangeRequest(add={"c2": address})):
            with pytest.raises(grpc.aio.AioRpcError, match="no coordinator has reported the address"):
                await growing.call("Begin", request)
        assert not contacted.is_set()
        growing.contact = next(name for name, app in growing.apps.items() if not app.is_leader)
        newcomer = pb.CoordinatorIdentity(node_id="c4", address=address)
        await growing.call("Survey", pb.RosterSurveyRequest(**{"from": newcomer}), RosterStub)
        with pytest.raises(
            grpc.aio.AioRpcError, match="c4 does not respond", check=has_reason(ErrorReason.NODE_UNREACHABLE)
        ):
            await growing.call("Begin", swap)
        assert contacted.is_set()
