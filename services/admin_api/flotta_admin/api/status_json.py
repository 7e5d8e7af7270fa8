"""Makes the JSON of `GET /admin/status`. Pure."""

from __future__ import annotations

from flotta_cluster.health.overview import Overview

from flotta_admin.cluster.counted_map import CountedMap
from flotta_admin.models.status import Status


def status_json(overview: Overview, view: CountedMap, told_ms: int, silence: str) -> Status:
    return Status.model_validate(
        {
            "healthy": not overview.problems,
            "problems": overview.problems,
            "remarks": overview.remarks,
            "findings": overview.findings,
            "cluster_id": overview.cluster_id,
            "map_version": overview.map_version,
            "map_told_ms": told_ms,
            "map_silence": silence,
            "num_tables": len(view.tables),
            "shards": view.survey.states,
            "shards_without_leader": len(view.survey.without_leader),
            "coordinators": overview.coordinators,
            "gateways": overview.gateways,
            "admins": overview.admins,
            "nodes": overview.nodes,
        }
    )
