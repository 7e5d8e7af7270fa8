"""Adds what the admin service tells of mirrors to the state of a cluster. Coordinators tell it to nobody else."""

from __future__ import annotations

import contextlib
from dataclasses import replace

from flotta_cluster.health.mirror_reports import report_of_json, with_mirrors
from flotta_cluster.health.overview import Overview

from flotta.command_line.admin_api import AdminApi
from flotta.command_line.config import EndpointError
from flotta.command_line.endpoints import Endpoints
from flotta.errors import FlottaError


def with_told_mirrors(overview: Overview, where: Endpoints, timeout_ms: int) -> Overview:
    """The overview with what the admin service knows of each mirror. It stays as it is if that service does not answer,
    or wants another key."""
    if not overview.mirrors or not where.admin:
        return overview
    with contextlib.suppress(EndpointError, FlottaError):
        admin = AdminApi(where.admin, where.admin_key, timeout_ms, where.tls, where.token)
        told = tuple(map(report_of_json, admin.get("admin", "mirrors")))
        if {one.table_id for one in overview.mirrors} & {one.table_id for one in told}:  # it may be another cluster's
            return replace(overview, mirrors=told, findings=with_mirrors(overview.findings, told))
    return overview
