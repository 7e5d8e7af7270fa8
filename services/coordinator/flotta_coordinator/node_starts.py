"""Keeps a second process from serving as the same storage node: the leading coordinator refuses copied data
directories, and outdated ones. A copy is refused while the original answers, and permanently once the original has kept
running for some minutes. Otherwise the copy takes the place of the original, which exits once the leader hears from it
again.

Each start of a data directory has a number, which grows once a minute. A node sends it in its hello and in each
heartbeat. The leader logs it at the hello and then once a minute, so that the next leader knows it. Meanwhile the
session has the newest number. `flotta_consensus.core.starts` has the rule.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from flotta_cluster.errors import InvalidArgument, ServiceError
from flotta_consensus.core.starts import (
    RAISE_EVERY_MS,
    Judgement,
    Start,
    StartError,
    judge,
    make_start,
    older_copy,
    still_runs,
)
from flotta_consensus.peer_identity import Identify
from flotta_proto.flotta.cluster_pb2 import NodeHeartbeatRequest, NodeHelloRequest
from flotta_proto.flotta.raft_pb2 import Identity
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger

from flotta_coordinator.core.commands.node_commands import NoteStarts
from flotta_coordinator.core.state import NodeStart
from flotta_coordinator.leadership import LeaderSession, Leadership
from flotta_coordinator.pipeline import Pipeline, expect_applied
from flotta_coordinator.store import MetadataStore

ANSWER_MS = 1_000
WITNESS = "the leading coordinator"


class NodeStarts:
    """Refuses storage nodes that start from a copied or outdated data directory.

    `identify()` returns the function that asks which process answers at an address. `run()` is the only task.
    """

    def __init__(
        self,
        store: MetadataStore,
        pipeline: Pipeline,
        leadership: Leadership,
        identify: Callable[[], Identify],
        clock: Clock,
    ) -> None:
        self._clock = clock
        self._store = store
        self._pipeline = pipeline
        self._leadership = leadership
        self._identify = identify
        self._log = get_logger("coordinator.starts")

    async def refusal(self, request: NodeHelloRequest | NodeHeartbeatRequest) -> str:
        """Why this process is not accepted as the node that it claims to be; empty if it is."""
        reason = await self._objection(request)
        if reason:
            notice = f"{request.address} was refused as {request.node_id}: {reason}"
            self._leadership.require().copies[request.node_id] = notice, self._clock.monotonic_ms()
            self._log.warning("copy refused", node=request.node_id, address=request.address, reason=reason)
        return reason

    async def _objection(self, request: NodeHelloRequest | NodeHeartbeatRequest) -> str:
        shown = _shown(request)
        node = self._store.state().nodes.get(request.node_id)
        if shown is None or node is None or node.store_id != request.store_id:
            return ""
        judgement = judge(self._known(request.node_id), shown)
        if judgement in (Judgement.KNOWN, Judgement.LATER):
            return ""
        there = await self._identify()(node.address, Identity(), ANSWER_MS)
        if there is not None and there.runs_beside(request.store_id, shown):
            return still_runs(request.node_id, node.address)
        return older_copy(WITNESS, request.node_id) if judgement is Judgement.OUTDATED else ""

    async def welcomed(self, hello: NodeHelloRequest) -> None:
        """The node was accepted: log its start, so that later leaders know it."""
        shown = _shown(hello)
        if shown is not None:
            start = NodeStart(hello.node_id, shown.number, shown.start_id)
            expect_applied(await self._pipeline.submit(NoteStarts((start,))))
            session = self._leadership.require()
            session.starts[hello.node_id] = start
            session.copies.pop(hello.node_id, None)

    async def heard(self, heartbeat: NodeHeartbeatRequest) -> str:
        """Why a heartbeat does not count, and its sender must end; empty if it counts.

        A start other than the remembered one is judged as in a hello. The node may have said hello to a leader whose
        last entries are lost, and it does so only once. If no start is remembered, this one counts.
        """
        shown = _shown(heartbeat)
        if shown is None:
            return ""
        node_id = heartbeat.node_id
        known = self._known(heartbeat.node_id)
        judgement = judge(known, shown)
        if judgement is Judgement.OUTDATED:
            return older_copy(WITNESS, node_id)
        if judgement is Judgement.RESTARTED and known is not None and (reason := await self.refusal(heartbeat)):
            return reason
        if judgement is not Judgement.KNOWN:
            start = NodeStart(node_id, shown.number, shown.start_id)
            self._leadership.require().starts[node_id] = start
        return ""

    async def run(self) -> None:
        while True:
            await asyncio.sleep(RAISE_EVERY_MS / 1000)
            session = self._leadership.session
            newer = self._newer(session) if session is not None else ()
            if newer:
                try:
                    expect_applied(await self._pipeline.submit(NoteStarts(newer)))
                except ServiceError as error:
                    # The next minute finds the same starts.
                    self._log.info("node starts could not be logged yet", reason=error.message)

    def _newer(self, session: LeaderSession) -> tuple[NodeStart, ...]:
        logged = self._store.state().starts
        nodes = self._store.state().nodes
        return tuple(
            start
            for node_id, start in sorted(session.starts.items())
            if node_id in nodes and (node_id not in logged or logged[node_id].number < start.number)
        )

    def _known(self, node_id: str) -> Start | None:
        starts = [self._leadership.require().starts.get(node_id), self._store.state().starts.get(node_id)]
        newest = max((start for start in starts if start is not None), key=lambda start: start.number, default=None)
        return None if newest is None else Start(newest.number, newest.start_id)


def _shown(request: NodeHelloRequest | NodeHeartbeatRequest) -> Start | None:
    try:
        return make_start(request.start_number, request.start_id)
    except StartError as error:
        raise InvalidArgument(f"start_number: {error}") from error
