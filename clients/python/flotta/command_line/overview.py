"""Gathers the state of a cluster from its coordinators and gateways, for `flotta status`.

`process_health.py` queries the processes, and `flotta_cluster` evaluates their answers.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from flotta_cluster.health.cluster_tolerance import cluster_tolerance
from flotta_cluster.health.map_survey import in_order, quorum_of, survey
from flotta_cluster.health.members import MEMBERS_MAX, ask_members
from flotta_cluster.health.mirror_reports import mirrors_on_map, report_of_json, with_mirrors
from flotta_cluster.health.overview import Overview, node_rows, shard_row
from flotta_cluster.health.process_findings import (
    AddressAdvice,
    CoordinatorAnswers,
    check_summary,
    collect_answers,
    findings_of,
    gateway_peers,
    newest_map,
)
from flotta_cluster.health.processes import CoordinatorAnswer, GatewayAnswer, Peer
from flotta_runtime.security.loopback import is_among
from flotta_runtime.security.silent_processes import of_silent_processes
from flotta_runtime.tls.process_tls import Tls, TlsFiles

from flotta._core.arguments import tls_of
from flotta._core.fixtures import cluster_guard
from flotta.command_line.admin_api import AdminApi
from flotta.command_line.certificates import own_certificate_findings
from flotta.command_line.config import EndpointError
from flotta.command_line.endpoints import NO_GUESSES, NO_SECRETS, CoordinatorSecrets, Endpoints, Guesses
from flotta.command_line.process_health import ask_coordinator, ask_gateway
from flotta.errors import FlottaError

OTHERS_MAX = 32
"""The most gateways that are asked although the command does not name them."""
ADVICE = AddressAdvice("correct --coordinators, or its source", "name them with --coordinators")


async def gather(
    gateways: Sequence[str],
    coordinators: Sequence[str],
    timeout_ms: int,
    tls: TlsFiles | None = None,
    *,
    guesses: Guesses = NO_GUESSES,
    is_on_machine: bool = False,
    secrets: CoordinatorSecrets = NO_SECRETS,
) -> Overview:
    """Ask all named processes at once, then the others that the cluster knows; without `gateways`, only the
    coordinators. Probe the ports of silent processes, too. `timeout_ms` limits each request, and a
    process may get several, one after the other.
    `is_on_machine`: this is a machine of the cluster, so it must reach all gateways, as it must the named ones.
    Raises PermissionDeniedError if the coordinators do not accept the `secrets`."""
    cluster_guard.check([*gateways, *coordinators])
    loaded = tls_of(tls)
    replies, named, others, unasked = await _ask_processes(
        gateways, coordinators, timeout_ms / 1000, loaded, guesses, secrets
    )
    refusing = next((answer for answer in replies.answers if answer.refusal), None)
    if refusing is not None and all(answer.map is None for answer in replies.answers):
        raise secrets.error(refusing.refusal, refusing.peer.address)
    if is_on_machine:
        named += others
        others = []
    peers = gateway_peers(replies, named, others, unasked)
    silent = sorted(replies.silent - {peer.address for peer in peers})
    state = newest_map(replies.answers)
    shards = None if state is None else survey(state)
    check_health = partial(ask_gateway, timeout_s=timeout_ms / 1000, tls=loaded)
    probed = (*await of_silent_processes(state, silent, loaded, check_health), *own_certificate_findings(loaded))
    is_served = any(peer.up for peer in peers)
    findings = tuple(
        findings_of(replies, state, named, others, ADVICE, is_served=is_served, probed=probed, shards=shards)
    )
    if state is None or shards is None or not state.map_version:
        return Overview(peers, replies.peers, findings=findings, admins=replies.admins)
    records = (state.shards[shard_id] for shard_id in in_order(state.shards))
    return Overview(
        peers,
        replies.peers,
        state.map_version,
        state.cluster_id,
        state.partitioning.num_shards,
        state.partitioning.replication_factor,
        node_rows(state.nodes.values(), shards),
        tuple(shard_row(shard, is_lost=quorum_of(state, shard).is_lost) for shard in records),
        findings,
        has_map=True,
        admins=replies.admins,
        mirrors=tuple(mirrors_on_map(state)),
        checks=check_summary(replies.answers),
        fault_tolerance=cluster_tolerance(state, replies.answers, findings),
    )


async def _ask_processes(
    gateways: Sequence[str],
    coordinators: Sequence[str],
    timeout_s: float,
    tls: Tls | None,
    guesses: Guesses,
    secrets: CoordinatorSecrets,
) -> tuple[CoordinatorAnswers, list[GatewayAnswer], list[GatewayAnswer], list[str]]:
    """The answers of the coordinators, the named gateways and the other ones, and the gateways that were not asked.
    A gateway is asked as soon as any coordinator lists it, so that the timeouts for a silent host overlap."""
    queries: dict[str, asyncio.Task[GatewayAnswer]] = {}
    others_max = OTHERS_MAX if gateways else 0

    def query(addresses: Sequence[str]) -> list[asyncio.Task[GatewayAnswer]]:
        for address in set(addresses) - queries.keys():
            queries[address] = asyncio.create_task(ask_gateway(address, timeout_s, tls))
        return [queries[address] for address in addresses]

    async def query_coordinator(address: str) -> CoordinatorAnswer:
        answer = await ask_coordinator(address, timeout_s, tls, secrets.for_addresses(address))
        query([other for other in collect_answers([answer]).gateways if not is_among(other, gateways)][:others_max])
        return answer

    try:
        query(gateways)
        answers = await ask_members(query_coordinator, coordinators, is_among, are_guesses=guesses.coordinators)
        if guesses.coordinators and not any(answer.peer.up for answer in answers):
            lists = [(await task).health.coordinators[:MEMBERS_MAX] for task in query(gateways)]
            if configured := next(filter(None, lists), None):
                answers = await ask_members(query_coordinator, configured, is_among, are_guesses=True)
        replies = collect_answers(answers)
        identified = [_with_own_address(await task, list(replies.gateways)) for task in query(gateways)]
        named = list({answer.peer: answer for answer in identified}.values())
        if guesses.gateways:
            named = [answer for answer in named if _is_expected(answer.peer, replies)]
        reached = [answer.peer.address for answer in named]
        others = sorted(address for address in replies.gateways if not is_among(address, reached))
        return replies, named, await asyncio.gather(*query(others[:others_max])), others[others_max:]
    finally:
        for task in queries.values():
            task.cancel()
        await asyncio.gather(*queries.values(), return_exceptions=True)


def _is_expected(gateway: Peer, replies: CoordinatorAnswers) -> bool:
    """Whether a gateway should be at a default address. If the cluster has no other, its absence is the problem."""
    if gateway.answers or not replies.gateways:
        return True
    return is_among(gateway.address, [*replies.gateways, *replies.silent])


def _with_own_address(answer: GatewayAnswer, registered: Sequence[str]) -> GatewayAnswer:
    """A shared port, a proxy or a DNS alias is no further gateway: the answer belongs to the one behind it."""
    if answer.health.address not in registered or is_among(answer.peer.address, registered):
        return answer
    return answer._replace(peer=replace(answer.peer, address=answer.health.address))


def with_mirror_reports(overview: Overview, where: Endpoints, timeout_ms: int) -> Overview:
    """Adds the state of each mirror, which coordinators report only to the admin service. The overview is unchanged if
    that service does not respond or rejects the key."""
    if not overview.mirrors or not where.admin:
        return overview
    with contextlib.suppress(EndpointError, FlottaError):
        admin = AdminApi(
            where.admin,
            where.admin_key,
            timeout_ms,
            where.tls,
            where.admin_token,
            allow_plaintext=where.allow_plaintext,
        )
        reports = tuple(map(report_of_json, admin.get("admin", "mirrors")))
        if {report.table_id for report in overview.mirrors} & {
            report.table_id for report in reports
        }:  # else another cluster's
            return replace(overview, mirrors=reports, findings=with_mirrors(overview.findings, reports))
    return overview
