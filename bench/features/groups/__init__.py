"""The groups of cases. Each has a class of cases for Flotta and for each peer."""

from __future__ import annotations

from bench.features.cases import Cases
from bench.features.groups import (
    celery_tasks,
    checkpoints,
    commands,
    embedded,
    files,
    fixtures,
    grpc_apis,
    large_values,
    ledgers,
    queues,
    rows,
    tables,
    watches,
    web,
)
from bench.harness.checkouts import OURS

GROUPS: dict[str, dict[str, type[Cases]]] = {
    "commands": commands.SYSTEMS,
    "files": files.SYSTEMS,
    "rows": rows.SYSTEMS,
    "large": large_values.SYSTEMS,
    "ledgers": ledgers.SYSTEMS,
    "queues": queues.SYSTEMS,
    "watches": watches.SYSTEMS,
    "grpc": grpc_apis.SYSTEMS,
    "web": web.SYSTEMS,
    "celery": celery_tasks.SYSTEMS,
    "langgraph": checkpoints.SYSTEMS,
    "tables": tables.SYSTEMS,
    "fixtures": fixtures.SYSTEMS,
    "embedded": embedded.SYSTEMS,
}
CASES = [f"{group}.{name}" for group, systems in GROUPS.items() for name in systems[OURS].names()]
