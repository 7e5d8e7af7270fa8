"""The Nodes pages: storage nodes and their problems."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Generic, NamedTuple, TypeVar
from urllib.parse import quote

from fastapi import APIRouter
from flotta_cluster.errors import NotFound, ServiceError
from flotta_cluster.health.findings import findings_about, judge
from flotta_cluster.health.overview import Overview
from flotta_proto.flotta import operator_pb2
from flotta_proto.kvdb.coordinator_pb2 import ClusterState, NodeRecord
from starlette.responses import Response

from flotta_admin.cluster.decisions import find_decisions
from flotta_admin.cluster.known_map import KnownMap
from flotta_admin.cluster.status import with_notices
from flotta_admin.console.nodes_overview import DRAINS, Drain, NodeSummary, drains, held_shards, summaries
from flotta_admin.console.subjects import with_places
from flotta_admin.console.visits import ConsoleContext, MayRead
from flotta_admin.context import Context
from flotta_admin.operations import restarts

ROWS_PER_PAGE: Final = 100
EXPLAINED_MAX: Final = 10  # shards; each costs the leading coordinator a run of the planner
DECISIONS_SHOWN: Final = 15
OPERATIONS_S: Final = 2.0

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class NodesSnapshot:
    """The cluster at one moment, for the Nodes pages. While no coordinator leads, it is as it was last known."""

    known: KnownMap
    nodes: Mapping[str, NodeRecord]  # with the notices of the nodes
    overview: Overview
    operations: Sequence[operator_pb2.Job]
    is_early: bool = False  # the processes have not said yet how they are

    @property
    def state(self) -> ClusterState:
        return self.known.state

    @property
    def drains(self) -> dict[str, Drain]:
        return drains(self.overview.findings, self.operations)

    def summaries(self) -> list[NodeSummary]:
        """All nodes, those with problems first."""
        return summaries(self.nodes.values(), self.known.view.survey, self.overview.findings, self.drains)

    def summary(self, node_id: str) -> NodeSummary:
        """NotFound if there is no such node."""
        summary = next((candidate for candidate in self.summaries() if candidate.record.node_id == node_id), None)
        if summary is None:
            raise NotFound(f"Node {node_id[:128]!r} not found. It may have been removed.")
        return summary


class Rows(NamedTuple, Generic[T]):
    """One page of a long table in the console."""

    shown: list[T]
    page: int  # from 1
    pages: int

    @classmethod
    def of(cls, every: list[T], page: int) -> Rows[T]:
        pages = max(1, -(-len(every) // ROWS_PER_PAGE))
        page = min(max(page, 1), pages)
        return cls(every[(page - 1) * ROWS_PER_PAGE : page * ROWS_PER_PAGE], page, pages)


def page_of(node_id: str) -> str:
    return f"node?id={quote(node_id, safe='')}"


async def read_nodes(context: Context) -> NodesSnapshot:
    """Does not wait long for processes that do not answer."""
    status = await context.status.latest()
    if status is None:
        known = await context.known_map.latest()
        overview = Overview((), (), findings=judge(known.state, shards=known.view.survey))
        return NodesSnapshot(known, known.state.nodes, overview, await _operations(context), is_early=True)
    operations = await _operations(context) if status.answers.has_leader else ()
    nodes = with_notices(status.known.view, status.answers).nodes
    return NodesSnapshot(status.known, nodes, status.overview, operations)


async def _operations(context: Context) -> Sequence[operator_pb2.Job]:
    try:
        async with asyncio.timeout(OPERATIONS_S):
            return (await context.coordinators.operations(operator_pb2.ListJobsRequest())).jobs
    except (ServiceError, TimeoutError):
        return ()


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    context = parts.context
    coordinators = parts.context.coordinators
    answers = parts.answers

    @routes.get("/nodes")
    async def nodes(visit: MayRead, q: str = "", page: int = 1) -> Response:
        seen = await read_nodes(context)
        every = seen.summaries()
        matching = [summary for summary in every if _matches(summary, q)]
        finding_texts: dict[str, list[str]] = {}
        for finding in seen.overview.findings:
            finding_texts.setdefault(finding.subject, []).append(finding.text)
        return visit.show(
            "nodes.html",
            known=seen.known,
            total=len(every),
            found=len(matching),
            alive=sum(summary.status == "ALIVE" for summary in matching),
            rows=Rows.of(matching, page),
            words=q,
            overview=seen.overview,
            is_early=seen.is_early,
            finding_texts=finding_texts,
        )

    @routes.get("/node")
    async def node(visit: MayRead, id: str, page: int = 1) -> Response:
        seen = await read_nodes(context)
        summary = seen.summary(id)
        held = await asyncio.to_thread(held_shards, seen.known.view, id)
        rows = Rows.of(held, page)
        asked = [shard for shard in rows.shown if not shard.is_well][:EXPLAINED_MAX]
        may_restart = partial(restarts.may_restart, coordinators, context.orders, context.recovery_commands, id)
        running = (job for job in seen.operations if job.subject == id and job.status == "RUNNING")
        results: list[Any] = await asyncio.gather(
            answers.get(f"ping {id}", lambda: context.probe.ping(summary.record.address, id)),
            answers.get(f"restart {id}", may_restart),
            answers.get(f"decisions {id}", lambda: find_decisions(coordinators, subject=id, limit=DECISIONS_SHOWN)),
            *(parts.explain(shard.shard_id) for shard in asked),
        )
        ping, restart, decisions, *why = results
        return visit.show(
            "node.html",
            known=seen.known,
            id=id,
            node=summary,
            problems=findings_about(seen.state, seen.overview.findings, id),
            operation=next((job for job in running if job.kind in DRAINS), None),
            ping=(False, ping) if isinstance(ping, str) else ping,
            restart=restart,
            rows=rows,
            total=len(held),
            unwell=sum(not shard.is_well for shard in held),
            why={shard.shard_id: explanation for shard, explanation in zip(asked, why, strict=True)},
            decisions=decisions if isinstance(decisions, str) else with_places(seen.known.view, decisions),
        )


def _matches(node: NodeSummary, words: str) -> bool:
    record = node.record
    text = f"{record.node_id} {record.address} {record.zone} {node.status} {node.drain} {record.detail.release}"
    return all(word in text.casefold() for word in words.casefold().split())
