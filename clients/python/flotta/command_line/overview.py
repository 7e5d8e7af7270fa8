"""Gathers the state of a cluster from its coordinators and gateways, for `flotta status`.

`process_health.py` is the transport; `flotta_cluster.health` chooses whom to ask, and evaluates the answers.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import replace

from flotta_cluster.health.cluster_tolerance import cluster_tolerance
from flotta_cluster.health.gathering import OTHERS_MAX, gather_answers
from flotta_cluster.health.map_survey import in_order, quorum_of, survey
from flotta_cluster.health.mirror_reports import mirrors_on_map, report_of_json, with_mirrors
from flotta_cluster.health.overview import Overview, shard_row
from flotta_cluster.health.process_findings import AddressAdvice, check_summary, newest_map
from flotta_cluster.health.processes import TOO_OLD, CoordinatorAnswer, GatewayAnswer, Health, Peer
from flotta_proto.kvdb.coordinator_pb2 import ClusterState
from flotta_runtime.security.loopback import is_among
from flotta_runtime.security.silent_processes import of_silent_processes
from flotta_runtime.tls.process_tls import TlsFiles

from flotta._core.arguments import tls_of
from flotta._core.fixtures import cluster_guard
from flotta.command_line.certificates import own_certificate_findings
from flotta.command_line.config import EndpointError
from flotta.command_line.endpoints import NO_GUESSES, NO_SECRETS, CoordinatorSecrets, Endpoints, Guesses
from flotta.command_line.process_health import ask_coordinator, ask_gateway
from flotta.errors import FlottaError, UpgradeRequiredError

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
    Raises PermissionDeniedError if the coordinators do not accept the `secrets`, and UpgradeRequiredError if a process
    is too old and no supported coordinator answers."""
    cluster_guard.check([*gateways, *coordinators])
    loaded = tls_of(tls)
    timeout_s = timeout_ms / 1000
    too_old: list[UpgradeRequiredError] = []  # one such process must not hide the state of the others

    async def check_health(address: str) -> GatewayAnswer:
        try:
            return await ask_gateway(address, timeout_s=timeout_s, tls=loaded)
        except UpgradeRequiredError as error:
            too_old.append(error)
            return GatewayAnswer(Peer(address, TOO_OLD), Health(TOO_OLD))

    async def check_coordinator(address: str) -> CoordinatorAnswer:
        try:
            return await ask_coordinator(address, timeout_s, loaded, secrets.for_addresses(address))
        except UpgradeRequiredError as error:
            too_old.append(error)
            return CoordinatorAnswer(Peer(address, TOO_OLD))

    gathered = await gather_answers(
        check_coordinator,
        check_health,
        is_among,
        coordinators,
        gateways,
        others_max=OTHERS_MAX if gateways else 0,
        guessed_coordinators=guesses.coordinators,
        guessed_gateways=guesses.gateways,
    )
    if is_on_machine:
        gathered = gathered._replace(named=[*gathered.named, *gathered.others], others=[])
    replies = gathered.coordinators
    if too_old and not any(answer.peer.up for answer in replies.answers):
        raise too_old[0]
    refusing = next((answer for answer in replies.answers if answer.refusal), None)
    if refusing is not None and not replies.has_leader:
        raise secrets.error(refusing.refusal, refusing.peer.address)
    state = newest_map(replies.answers) or ClusterState()
    probed = await of_silent_processes(state, gathered.silent, loaded, check_health)
    probed += own_certificate_findings(loaded)
    is_served = any(peer.up for peer in gathered.gateways)
    overview = gathered.overview(state, survey(state), ADVICE, probed, is_served=is_served)
    if not overview.has_map:
        return overview
    records = (state.shards[shard_id] for shard_id in in_order(state.shards))
    return replace(
        overview,
        shards=tuple(shard_row(shard, is_lost=quorum_of(state, shard).is_lost) for shard in records),
        mirrors=tuple(mirrors_on_map(state)),
        checks=check_summary(replies.answers),
        fault_tolerance=cluster_tolerance(state, replies.answers, overview.findings),
    )


def with_mirror_reports(overview: Overview, where: Endpoints, timeout_ms: int) -> Overview:
    """Adds the state of each mirror, which coordinators report only to the admin service. The overview is unchanged if
    that service does not respond or rejects the key."""
    if not overview.mirrors or not where.admin:
        return overview
    from flotta.command_line.admin_api import AdminApi  # most clusters have no mirrors, and the import is slow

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
