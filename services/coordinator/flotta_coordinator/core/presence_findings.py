"""Notes about gateways and admin services, from their announcements to the leader. Pure.

A silent one is never a problem, because the cluster cannot know whether it is meant to return. One that shut down
cleanly, such as a pod that was scaled down, is not mentioned.
"""

from __future__ import annotations

from collections.abc import Iterator

from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.kinds import ADMIN_SILENT, GATEWAY_ADDRESS_SHARED, GATEWAY_SILENT
from flotta_cluster.text_format import duration
from flotta_proto.flotta.gateways_pb2 import AdminService, Gateway

from flotta_coordinator.core.known_gateways import KnownGateways, T


def presence_findings(
    gateways: KnownGateways[Gateway], admins: KnownGateways[AdminService], now_ms: int, *, has_credentials: bool
) -> Iterator[ClusterFinding]:
    """With credentials, `Gateways/List` returns the silent gateways, and its callers add a warning of their own."""
    if not has_credentials:
        yield from _silent(GATEWAY_SILENT, "gateway", gateways, now_ms)
    yield from _silent(ADMIN_SILENT, "admin service", admins, now_ms)
    for address, number in gateways.shared_addresses(now_ms).items():
        text = (
            f"{number} gateways report the address {address}, so they are listed and checked as one: start each with "
            "an address of its own (--advertise HOST:PORT)"
        )
        yield finding_of(GATEWAY_ADDRESS_SHARED, address, text)


def _silent(kind: str, noun: str, known: KnownGateways[T], now_ms: int) -> Iterator[ClusterFinding]:
    reported = {info.address for info in known.there(now_ms)}
    for info, silent_ms in known.silent(now_ms):  # of one address, the shortest silence comes first
        if info.address not in reported:
            reported.add(info.address)
            text = (
                f"{noun} {info.address} has not reported for {duration(silent_ms)}, and did not shut down cleanly: "
                "check its log and restart it, unless it was replaced"
            )
            yield finding_of(kind, info.address, text)
