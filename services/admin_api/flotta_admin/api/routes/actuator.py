"""/admin/actuator, in the shapes of Spring's actuator, and the probes and metrics that every Flotta service has."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Path, Request, Response
from flotta_cluster.errors import NotFound
from flotta_runtime.monitoring.metrics import CONTENT_TYPE
from flotta_runtime.release import release
from prometheus_client.metrics_core import Metric

from flotta_admin.api.responses import PrettyJson, error_answer
from flotta_admin.api.routes import UNKNOWN, Responses
from flotta_admin.context import Context
from flotta_admin.models import actuator as models

_NOT_READY: Responses = {503: {"description": "No coordinator leader is reachable."}}


def router(context: Context) -> APIRouter:
    routes = APIRouter()

    @routes.get("/admin/actuator/health", tags=["actuator"], responses=_NOT_READY, response_model=models.ActuatorHealth)
    async def health() -> Response:
        """Health check: UP while a coordinator leader is reachable."""
        ready, _ = context.readiness()
        return PrettyJson({"status": "UP" if ready else "DOWN"}, status_code=200 if ready else 503)

    @routes.get("/admin/actuator/info", tags=["actuator"])
    async def info() -> models.ActuatorInfo:
        """Get the service name and version."""
        return models.ActuatorInfo(app=models.AppInfo(name="flotta-admin", version=release()))

    @routes.get("/admin/actuator/metrics", tags=["actuator"])
    async def metric_names() -> models.MetricNames:
        """List this service's metric names."""
        return models.MetricNames(names=sorted(family.name for family in context.metrics.registry.collect()))

    @routes.get("/admin/actuator/metrics/{name}", tags=["actuator"], responses=UNKNOWN)
    async def metric(name: Annotated[str, Path(description="The metric name.")]) -> models.MetricDetail:
        """Get one metric, summed over its labels."""
        for family in context.metrics.registry.collect():
            if family.name == name:
                return _detail(family)
        raise NotFound(f"Metric not found: {name}")

    @routes.get("/livez", tags=["probes"], summary="Liveness Probe")
    async def livez() -> dict[str, str]:
        """Liveness probe: 200 while the event loop is running."""
        return {"status": "ok", "reason": "alive", "release": release()}

    @routes.get("/readyz", tags=["probes"], responses=_NOT_READY, summary="Readiness Probe")
    async def readyz() -> Response:
        """Readiness probe: 200 while a coordinator leader is reachable, otherwise 503."""
        ready, reason = context.readiness()
        content = {"status": "ok" if ready else "unavailable", "reason": reason, "release": release()}
        return PrettyJson(content, status_code=200 if ready else 503)

    @routes.get("/metrics", tags=["probes"], response_class=Response, summary="Prometheus Metrics")
    async def prometheus(request: Request) -> Response:
        """Get this service's metrics in Prometheus format. Send `metrics_token` as a bearer token."""
        if refusal := context.metrics_access.refusal(request.scope["headers"]):
            return error_answer("UNAUTHENTICATED", refusal, 401, {"WWW-Authenticate": "Bearer"})
        return Response(await context.metrics.scraped(), media_type=CONTENT_TYPE)

    return routes


def _detail(family: Metric) -> models.MetricDetail:
    values: dict[str, float] = {}
    tags: dict[str, set[str]] = {}
    for sample in family.samples:
        if sample.name.endswith("_bucket"):
            continue
        statistic = {"_count": "COUNT", "_sum": "TOTAL"}.get(sample.name.removeprefix(family.name), "VALUE")
        values[statistic] = values.get(statistic, 0.0) + sample.value
        for tag, value in sample.labels.items():
            tags.setdefault(tag, set()).add(value)
    return models.MetricDetail(
        name=family.name,
        description=family.documentation,
        baseUnit=family.unit or None,
        measurements=[models.Measurement(statistic=name, value=value) for name, value in sorted(values.items())],
        availableTags=[models.MetricTag(tag=tag, values=sorted(seen)) for tag, seen in sorted(tags.items())],
    )
