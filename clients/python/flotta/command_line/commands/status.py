"""`flotta status`, `flotta cluster`, `flotta nodes` and `flotta shards`: the state of a cluster."""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Annotated

import click
from flotta_cluster.hashing import DEFAULT_TABLE, table_of
from flotta_cluster.health.causes import apply_causes
from flotta_cluster.health.connection_failures import Stage
from flotta_cluster.health.grouping import group_findings
from flotta_cluster.health.kinds import CLUSTERS_MIXED, SERVER_DOWN, Subject, subject_of
from flotta_cluster.health.mirror_reports import summary
from flotta_cluster.health.overview import Overview
from flotta_cluster.health.processes import OTHER_TLS, REPORTING, UNRESOLVED, Peer
from flotta_cluster.size_display import size_json
from flotta_proto.flotta.sizes_pb2 import ReadSizesResponse
from flotta_proto.kvdb.coordinator_pb2 import NodeRecord
from flotta_runtime.security.loopback import host_of, is_loopback
from rich.console import Console
from rich.text import Text

from flotta._core.plain_text import printable
from flotta.command_line.certificates import reasons
from flotta.command_line.commands.rows.keys import Gateway, Json, Timeout
from flotta.command_line.declarations import Option
from flotta.command_line.endpoints import Endpoints, directory_behind, local_server_hint
from flotta.command_line.local_server import CHECK_S, local_findings
from flotta.command_line.overview import gather, with_mirror_reports
from flotta.command_line.support import (
    CERTIFICATE_HINT,
    Exit,
    complete_from_map,
    duration_ms,
    fail,
    find,
    run,
    start_hint,
)
from flotta.command_line.tables import coloured, console, joined, node_table, shard_table, table
from flotta.local_cluster import LocalClusterError, data_dir

Coordinators = Annotated[
    str | None,
    Option(
        "--coordinators", "-c", metavar="HOST:PORT,...", help="Coordinator addresses. Environment: FLOTTA_COORDINATORS."
    ),
]

TLS_HINT = "compare --tls-ca, --tls-cert and --tls-key with the TLS settings of these processes"
SHARDS_SHOWN_MAX = 24
"""If there are more shards, `status` shows only those without a leader or in a change, and no more than this number."""
OnNode = Annotated[
    str | None,
    Option(
        "--node",
        metavar="NODE",
        help="Only shards on this node.",
        autocompletion=lambda incomplete: complete_from_map("nodes", incomplete),
    ),
]


def status(
    gateway: Gateway = None,
    coordinators: Coordinators = None,
    timeout: Timeout = "2s",
    json_: Json = False,
) -> None:
    """Show cluster health and any problems.

    Lists the coordinators, gateways, nodes and shards, and says how many machines may fail. The address of any one
    coordinator or gateway is enough. Exit codes: 0 if the cluster is healthy, 1 if it has a problem, 4 if it is
    unreachable. A closed cluster needs a token with `read` on the cluster, or FLOTTA_INTERNAL_TOKEN.

    Examples:
        flotta status
        flotta status --coordinators db1:9001 --json
    """
    timeout_ms = duration_ms(timeout, "--timeout")
    is_default = click.get_current_context().get_parameter_source("timeout") is click.core.ParameterSource.DEFAULT
    check_s = CHECK_S if is_default else timeout_ms / 1000  # the default is too short for a start check
    where = _find_cluster(gateway, coordinators, check_s)
    work = gather(
        where.gateway,
        where.coordinators,
        timeout_ms,
        where.tls,
        guesses=where.guesses,
        is_on_machine=where.is_on_machine,
        secrets=where.coordinator_secrets(),
    )
    try:
        gathered = run(work, where)
    except SystemExit:  # such as for a lost CA file, which may also keep the server from starting
        if directory := directory_behind(where.gateway_from):
            _print_local_findings(directory, check_s)
        raise
    overview = _with_local_findings(with_mirror_reports(gathered, where, timeout_ms), where, check_s)
    if json_:
        print(json.dumps(overview.as_json(), indent=2))
    elif overview.reachable:
        _print(overview, console())
    if not overview.reachable:
        _fail_for_tls("the cluster is unreachable", (*overview.gateways, *overview.coordinators), where)
        fail(
            f"no response from gateway {', '.join(where.gateway)} (from {where.gateway_from}) or coordinators "
            f"{', '.join(where.coordinators)} (from {where.coordinators_from}){_unusual_failures(overview)}",
            Exit.UNAVAILABLE,
            _unreachable_hint(overview, where),
        )
    raise click.exceptions.Exit(Exit.NOT_FOUND if overview.problems else Exit.OK)


def _find_cluster(gateway: str | None, coordinators: str | None, check_s: float) -> Endpoints:
    """The addresses. If FLOTTA_DATA names a stopped server, the error is followed by what its directory shows."""
    try:
        return find(gateway=gateway, coordinators=coordinators, sends_token=False)
    except SystemExit:
        with suppress(LocalClusterError):
            _print_local_findings(data_dir(os.environ), check_s)
        raise


def _print_local_findings(directory: Path, check_s: float) -> None:
    for finding in local_findings(directory, check_s):
        print(f"        {printable(finding.text)}", file=sys.stderr)


def _with_local_findings(overview: Overview, where: Endpoints, check_s: float) -> Overview:
    """Adds what this machine's server shows, unless the coordinators know it."""
    directory = directory_behind(where.gateway_from)
    if directory is None or (where.guesses.gateways and overview.reachable):
        return overview
    texts = {finding.text for finding in overview.findings}
    local = local_findings(directory, check_s)
    if overview.has_map:  # the coordinators know the rest, and whether this machine is still needed
        local = [finding.as_note() for finding in local if finding.kind == SERVER_DOWN]
    added = [finding for finding in local if finding.text not in texts]
    if not added:
        return overview
    nodes = [NodeRecord(node_id=node.node_id, address=node.address) for node in overview.nodes]
    return replace(overview, findings=apply_causes([*overview.findings, *added], nodes))


def _unreachable_hint(overview: Overview, where: Endpoints) -> str:
    if local := [finding.text for finding in overview.findings if subject_of(finding.kind) is Subject.MACHINE]:
        return "; ".join(local)
    peers = (*overview.gateways, *overview.coordinators)
    if any(peer.failure_stage not in ("", Stage.REFUSED) or peer.state == UNRESOLVED for peer in peers):
        return "check the addresses, the machines, and the network from this machine to them"
    if hint := local_server_hint(where.gateway_from):
        return hint
    if all(is_loopback(host_of(peer.address)) for peer in peers):
        return "start a cluster with `flotta dev`, or specify one with --gateway and --coordinators"
    return "check the addresses, and run `flotta status` on one of those machines"


def _unusual_failures(overview: Overview) -> str:
    """A refused connection only means that nothing runs there."""
    peers = (*overview.gateways, *overview.coordinators)
    failures = {peer.failure: peer.address for peer in peers if peer.failure_stage not in ("", Stage.REFUSED)}
    if unresolved := [peer.address for peer in peers if peer.state == UNRESOLVED]:
        failures["the name does not resolve (DNS)"] = unresolved[0]
    return "".join(f"; at {address}, {failure}" for failure, address in failures.items())


def cluster(coordinators: Coordinators = None, timeout: Timeout = "2s", json_: Json = False) -> None:
    """Show a summary of the cluster.

    Prints the shard map version, the number of nodes and shards in each state, the coordinators, and any problems.

    Examples:
        flotta cluster
    """
    overview = _map(find(coordinators=coordinators), timeout)
    facts = {
        "cluster_id": overview.cluster_id,
        "map_version": overview.map_version,
        "num_shards": overview.num_shards,
        "replication_factor": overview.replication_factor,
        "nodes": dict(sorted(Counter(node.status for node in overview.nodes).items())),
        "shards": dict(sorted(Counter(shard.state for shard in overview.shards).items())),
        "shards_without_leader": sum(not shard.leader for shard in overview.shards),
        "coordinators": {peer.address: peer.state for peer in overview.coordinators},
    }
    if json_:
        print(json.dumps(facts | {"problems": overview.problems, "remarks": overview.remarks}, indent=2))
        return
    made = table("", "")
    made.show_header = False
    for name, value in facts.items():
        if isinstance(value, dict):
            parts = [joined(coloured(key), f" {count}") for key, count in value.items()]
            if name == "coordinators":
                parts = [joined(f"{peer.address} ", coloured(peer.state)) for peer in overview.coordinators]
            made.add_row(name.replace("_", " "), Text(", ").join(parts))
        else:
            made.add_row(name.replace("_", " "), str(value))
    out = console()
    out.print(made)
    _print_findings(overview, out)


def nodes(coordinators: Coordinators = None, timeout: Timeout = "2s", json_: Json = False) -> None:
    """List the storage nodes.

    Shows the status of each node, and how many shards it leads and replicates.

    Examples:
        flotta nodes
    """
    overview = _map(find(coordinators=coordinators), timeout)
    if json_:
        print(json.dumps([asdict(node) for node in overview.nodes], indent=2))
    else:
        console().print(node_table(overview.nodes))


def shards(
    node: OnNode = None,
    coordinators: Coordinators = None,
    gateway: Gateway = None,
    timeout: Timeout = "2s",
    json_: Json = False,
) -> None:
    """List the shards with their leaders, replicas and sizes.

    A gateway provides sizes and rates, for the tables that you can read. `?` means unknown, and
    `+` that a count is unfinished.

    Examples:
        flotta shards
        flotta shards --node node-2
    """
    where = find(coordinators=coordinators, sends_token=False, **({} if gateway is None else {"gateway": gateway}))
    overview = _map(where, timeout)
    if node is not None and node not in {known.node_id for known in overview.nodes}:
        fail(f"there is no node {node!r}", Exit.NOT_FOUND, "`flotta nodes` lists them")
    chosen = tuple(shard for shard in overview.shards if node is None or node in shard.replicas)
    sizes = _shard_sizes(where, overview.cluster_id, timeout).shards
    if json_:
        print(
            json.dumps([asdict(shard) | {"size": size_json(sizes.get(shard.shard_id))} for shard in chosen], indent=2)
        )
    else:
        console().print(shard_table(chosen, sizes))


def _shard_sizes(where: Endpoints, cluster_id: str, timeout: str) -> ReadSizesResponse:
    """A gateway is not required, and the default one is not asked about coordinators that the user chose."""
    from flotta.command_line.sizes import no_sizes, read_sizes  # `status` needs no blocking client

    if not where.gateway or (where.guesses.gateways and not where.guesses.coordinators):
        return no_sizes("specify a gateway with --gateway")
    sizes = read_sizes(where, duration_ms(timeout, "--timeout"), with_shards=True)
    if sizes.cluster_id not in ("", cluster_id):
        return no_sizes(f"the gateway from {where.gateway_from} belongs to another cluster")
    return sizes


def _map(where: Endpoints, timeout: str) -> Overview:
    """The state that the coordinators report. Ends the command if none has a map, or if they belong to two clusters."""
    timeout_ms = duration_ms(timeout, "--timeout")
    secrets = where.coordinator_secrets()
    overview = run(gather((), where.coordinators, timeout_ms, where.tls, guesses=where.guesses, secrets=secrets), where)
    for finding in overview.findings:
        if finding.kind == CLUSTERS_MIXED:
            fail(f"{where.coordinators_from}: {finding.text}", Exit.USAGE)
    if not overview.has_map:
        _fail_for_tls("no coordinator returned the shard map", overview.coordinators, where)
        states = ", ".join(f"{peer.address} {peer.state}" for peer in overview.coordinators)
        fail(
            f"no coordinator returned the shard map (addresses from {where.coordinators_from}): {states}",
            Exit.UNAVAILABLE,
            no_map_hint(where),
        )
    return overview


def no_map_hint(where: Endpoints) -> str:
    return start_hint(where.coordinators_from, "one with --coordinators")


def _fail_for_tls(what: str, peers: Sequence[Peer], where: Endpoints) -> None:
    """End the command if certificates or TLS settings explain why these processes are not reached."""
    if text := reasons(peers):
        is_mismatch = any(peer.state == OTHER_TLS for peer in peers)
        server_hint = local_server_hint(where.gateway_from) if all(where.guesses) else ""
        fail(f"{what}: {text}", Exit.UNAVAILABLE, (server_hint or TLS_HINT) if is_mismatch else CERTIFICATE_HINT)


def _print(overview: Overview, out: Console) -> None:
    if overview.has_map:
        shards = f"{overview.num_shards} shards, replication factor {overview.replication_factor}"
        if any(table_of(shard.shard_id) != DEFAULT_TABLE for shard in overview.shards):
            shards = (
                f"{len(overview.shards)} shards; table {DEFAULT_TABLE} has {overview.num_shards} of them, "
                f"with replication factor {overview.replication_factor}"
            )
        out.print(f"cluster {overview.cluster_id or '(no id)'}, map version {overview.map_version}, {shards}")
    if mirrors := summary(overview.mirrors):
        out.print(f"{mirrors} (`flotta mirror` lists them)")
    if overview.checks is not None:
        out.print(overview.checks.describe())
    peers = table("", "address", "state", "id", "term", "release")
    groups = {"coordinator": overview.coordinators, "gateway": overview.gateways, "admin": overview.admins}
    for kind, group in groups.items():
        for peer in group:
            state = coloured("seen recently", "green") if peer.state == REPORTING else coloured(peer.state)
            peers.add_row(kind, peer.address, state, peer.member_id, str(peer.term or ""), peer.release)
    out.print(peers)
    if overview.nodes:
        out.print(node_table(overview.nodes))
    shown = overview.shards
    if len(shown) > SHARDS_SHOWN_MAX:
        shown = tuple(shard for shard in shown if not (shard.leader and shard.state == "STABLE"))[:SHARDS_SHOWN_MAX]
    if shown:
        out.print(shard_table(shown))
    if len(shown) < len(overview.shards):
        out.print(f"{len(overview.shards) - len(shown)} more shards: `flotta shards` lists them")
    _print_findings(overview, out)


def _print_findings(overview: Overview, out: Console) -> None:
    if overview.fault_tolerance is not None:
        out.print("note:", overview.fault_tolerance.text, soft_wrap=True)
    for head, details in group_findings(overview.findings):
        out.print(coloured("!", "yellow") if head.is_problem else "note:", head.text)
        for detail in details:
            out.print(" ", coloured("!", "yellow") if detail.is_problem else "-", detail.text)
