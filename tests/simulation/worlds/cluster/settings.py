"""The settings of processes in simulated clusters: short times, so that a run of seconds has everything."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from flotta_coordinator.settings import CoordinatorSettings
from flotta_gateway.settings import GatewaySettings
from flotta_sim.rpc import TOKEN
from flotta_storage.settings import StorageSettings

Peers = Sequence[tuple[str, str]]
"""Names and addresses of coordinators."""


def peers_named(names: Sequence[str]) -> Peers:
    return tuple((name, f"{name}:1") for name in names)


def coordinator_settings(name: str, peers: Peers, slowdown: int = 1) -> CoordinatorSettings:
    return CoordinatorSettings(
        node_id=name,
        peers=peers,
        internal_token=TOKEN,
        data_dir=Path("/nonexistent"),
        suspect_after_ms=1_500 * slowdown,
        dead_after_ms=4_000 * slowdown,
        liveness_check_ms=250 * slowdown,
        watch_heartbeat_ms=2_000,
        commit_timeout_ms=3_000,
        plan_every_ms=500 * slowdown,
        replace_after_ms=3_000,
        recover_after_ms=2_000,
        settle_ms=400,
        flap_window_ms=10_000,
        move_stall_ms=8_000,
        move_avoid_ms=10_000,
        move_hold_ms=4_000,
    )


def storage_settings(
    name: str, coordinators: Sequence[str], catch_up_entries: int, slowdown: int = 1
) -> StorageSettings:
    return StorageSettings(
        node_id=name,
        coordinators=coordinators,
        internal_token=TOKEN,
        data_dir=Path("/nonexistent"),
        heartbeat_ms=400 * slowdown,
        report_ms=2_000,
        map_poll_ms=800,
        map_idle_ms=5_000,
        duties_ms=150 * slowdown,
        catch_up_entries=catch_up_entries,
    )


def gateway_settings(coordinators: Sequence[str], **others: Any) -> GatewaySettings:
    return GatewaySettings(coordinators=coordinators, internal_token=TOKEN, attempt_ms=800, map_idle_ms=3_000, **others)


def with_default_times(settings: Any) -> Any:
    fields = type(settings).model_fields
    return settings.model_copy(update={name: fields[name].default for name in fields if name.endswith("_ms")})
