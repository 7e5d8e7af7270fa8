"""Pages for changing and dropping a table."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

from fastapi import APIRouter
from flotta_cluster.cluster_limits import REPLICATION_FACTOR_MAX, SHARDS_MAX
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import PreconditionFailed, ServiceError
from flotta_cluster.hashing import DEFAULT_TABLE, has_tags
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_cluster.tables.table_options import (
    is_read_only,
    options_in,
)
from flotta_proto.flotta.queue_stats_pb2 import ListQueuesResponse
from flotta_proto.kvdb import coordinator_pb2 as pb
from starlette.responses import Response

from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.cluster.row_counts import count_rows
from flotta_admin.console import table_effects
from flotta_admin.console.forms import field_and_reason, same_text, whole_number
from flotta_admin.console.key_display import sentence
from flotta_admin.console.views.tables import find_table, link_to
from flotta_admin.console.visits import ConsoleContext, MayAdminister, Visit, form_of
from flotta_admin.models.operations import Order
from flotta_admin.models.tables import TableOptionsRequest
from flotta_admin.operations import table_commands

LIST_QUEUES_S: Final = 10.0  # a table whose shards are down must be droppable too


@dataclass(frozen=True, slots=True)
class _Number:
    """A numeric setting of a table that users can change."""

    page: str
    noun: str
    most: int
    now: Callable[[pb.TableRecord], int]
    effects: Callable[[pb.ClusterState, pb.TableRecord, Sequence[pb.ShardRecord], int], list[str]]
    order: Callable[[CoordinatorClient, str, int], Awaitable[Order]]


def _nodes(state: pb.ClusterState) -> int:
    return sum(node.status == pb.ALIVE and node.detail.placeable for node in state.nodes.values())


NUMBERS: Final = (
    _Number(
        "table-shards",
        "shards",
        SHARDS_MAX,
        lambda table: table.num_shards,
        lambda state, table, shards, wanted: table_effects.of_shard_count(table, shards, wanted),
        table_commands.set_shard_count,
    ),
    _Number(
        "table-replicas",
        "replicas",
        REPLICATION_FACTOR_MAX,
        lambda table: table.replication_factor,
        lambda state, table, shards, wanted: table_effects.of_replicas(_nodes(state), shards, wanted),
        table_commands.set_replication_factor,
    ),
)


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    for number in NUMBERS:
        _add_number(routes, parts, number)
    _add_options(routes, parts)
    _add_drop(routes, parts)


def _add_number(routes: APIRouter, parts: ConsoleContext, what: _Number) -> None:
    coordinators = parts.context.coordinators
    known_map = parts.context.known_map

    def form(visit: Visit, table: pb.TableRecord, typed: str, problem: str) -> Response:
        return visit.show_form("table_number.html", problem, table=table, typed=typed, what=what, now=what.now(table))

    @routes.get(f"/{what.page}")
    async def ask(visit: MayAdminister, name: str = "", number: str | None = None) -> Response:
        known = await known_map.latest()
        table = find_table(known, name)
        now = what.now(table)
        if number is None:
            return form(visit, table, str(now), "")
        wanted, problem = whole_number(number, 1, what.most)
        if problem or wanted == now:
            return form(visit, table, number, problem or f"The value is already {now}.")
        return visit.confirm(
            title=f"Change {name} from {now} to {wanted} {what.noun}",
            effects=what.effects(known.state, table, known.view.shards.get(table.table_id, ()), wanted),
            button="Change",
            back=link_to(name),
            fields={"name": name, "number": str(wanted)},
        )

    @routes.post(f"/{what.page}")
    async def change(visit: MayAdminister) -> Response:
        given = await form_of(visit.request)
        name = given.get("name", "")
        typed = given.get("number", "")
        table = find_table(await known_map.latest(), name)
        wanted, problem = whole_number(typed, 1, what.most)
        if problem:
            return form(visit, table, typed, problem)
        try:
            done = await what.order(coordinators, name, wanted)
        except ServiceError as error:
            return form(visit, table, typed, field_and_reason(error)[1])
        return visit.redirect(link_to(name), f"{name}: {done.message}.")


def _add_options(routes: APIRouter, parts: ConsoleContext) -> None:
    coordinators = parts.context.coordinators
    known_map = parts.context.known_map

    def form(visit: Visit, table: pb.TableRecord, given: dict[str, str], problem: str) -> Response:
        return visit.show_form("table_options.html", problem, table=table, given=given, most=VALUE_BYTES_MAX)

    @routes.get("/table-options")
    async def ask(visit: MayAdminister, name: str = "") -> Response:
        table = find_table(await known_map.latest(), name)
        was = _options_of(table)
        given = (
            was | {"largest": was["was_largest"]} | {box: "on" for box in ("read_only", "grow") if was[f"was_{box}"]}
        )
        return form(visit, table, given, "")

    @routes.post("/table-options")
    async def change(visit: MayAdminister) -> Response:
        given = await form_of(visit.request)
        name = given.get("name", "")
        read_only = "read_only" in given
        table = find_table(await known_map.latest(), name)
        given = _options_of(table) | given
        largest, problem = whole_number(given.get("largest", "") or "0", 0, VALUE_BYTES_MAX)
        if problem:
            return form(visit, table, given, problem)
        # Another user may have changed the options since the form was opened, so send only its own changes.
        was_largest, _ = whole_number(given["was_largest"] or "0", 0, VALUE_BYTES_MAX)
        wanted = TableOptionsRequest(
            read_only=None if read_only == bool(given["was_read_only"]) else read_only,
            value_bytes_max=None if largest == was_largest else largest,
            grow=None if ("grow" in given) == bool(given["was_grow"]) else "grow" in given,
        )
        moved_to = table.options.moved_to
        if moved_to and wanted.read_only is False and not same_text(given.get("typed", ""), name):
            return visit.confirm(
                title=f"Make {name} writable again",
                effects=[
                    f"This table has moved to cluster {moved_to}, and the two copies cannot be merged.",
                    "Continue only if that cluster has not taken the table over or is being abandoned.",
                ],
                button="Make writable",
                back=link_to(name),
                fields={"name": name, "largest": str(largest)}
                | {field: given[field] for field in (*_options_of(table), "grow") if field in given},
                name=name,
                problem="The name does not match. Nothing was changed." if "typed" in given else "",
            )
        if wanted == TableOptionsRequest():
            return visit.redirect(link_to(name), "No options were changed.")
        try:
            done = await coordinators.set_table_options(name, options_in(wanted))
        except ServiceError as error:
            return form(visit, table, given, field_and_reason(error)[1])
        return visit.redirect(link_to(name), f"{done.message}.")


def _options_of(table: pb.TableRecord) -> dict[str, str]:
    """The options as they are, for hidden fields of the form."""
    read_only, grow = ("on" if is_set else "" for is_set in (is_read_only(table.options), table.options.grow))
    return {"was_read_only": read_only, "was_grow": grow, "was_largest": str(table.options.value_bytes_max or "")}


def _add_drop(routes: APIRouter, parts: ConsoleContext) -> None:
    coordinators = parts.context.coordinators
    known_map = parts.context.known_map

    async def confirm(visit: Visit, name: str, table_id: str = "", problem: str = "") -> Response:
        if name == DEFAULT_TABLE:
            raise PreconditionFailed(
                "The default table cannot be dropped because KvDB clients depend on it.",
                ErrorInfo(ErrorReason.DEFAULT_TABLE_REQUIRED),
            )
        known = await known_map.latest()
        table = find_table(known, name)
        shards = known.view.shards.get(table.table_id, ())
        rows, all_counted = await count_rows(parts.context.orders, known.state, shards)
        return visit.confirm(
            title=f"Drop {name}",
            effects=[*table_effects.of_drop(shards, rows, all_counted=all_counted), *await contents(visit, table)],
            button="Drop table",
            back=link_to(name),
            fields={"name": name, "table_id": table_id or table.table_id},
            name=name,
            problem=problem,
        )

    async def contents(visit: Visit, table: pb.TableRecord) -> list[str]:
        listed = ListQueuesResponse()
        unlisted = []
        try:
            if has_tags(table.table_id):  # other tables hold no queues
                async with asyncio.timeout(LIST_QUEUES_S):
                    listed = await parts.context.keys.queues(visit.viewer.token, table.name, count_max=1)
        except (ServiceError, TimeoutError) as error:
            reason = sentence(error) if isinstance(error, ServiceError) else "The request timed out."
            unlisted = [f"Any queues in it will be deleted too. They cannot be listed. {reason}"]
        queues = [queue.name for queue in listed.queues]
        return table_effects.of_dropped_contents(table, queues, has_more_queues=bool(listed.next_page_token)) + unlisted

    @routes.get("/drop-table")
    async def ask(visit: MayAdminister, name: str = "") -> Response:
        return await confirm(visit, name)

    @routes.post("/drop-table")
    async def drop(visit: MayAdminister) -> Response:
        given = await form_of(visit.request)
        name = given.get("name", "")
        table_id = given.get("table_id", "")
        if not same_text(given.get("typed", ""), name):
            return await confirm(visit, name, table_id, "The name does not match. Nothing was dropped.")
        try:
            await table_commands.drop_table(coordinators, name, table_id)
        except ServiceError as error:
            return await confirm(visit, name, table_id, field_and_reason(error)[1])
        return visit.redirect("tables", f"{name} was dropped.")
