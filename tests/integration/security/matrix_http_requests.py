"""A valid request for each HTTP row of the matrix. A route that is not named here gets no body and no query."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.queues.limits import LimitKeys

from tests.integration.security.matrix_cluster import DEAD_JOB, NOT_HERE, ROW, TABLE, VALUE, MatrixCluster
from tests.integration.security.matrix_grpc_requests import new_binding
from tests.integration.security.matrix_table import Row

OWN_SECRET = "the caller's own secret"


@dataclass
class HttpRequest:
    """`options`: for `httpx.Request`."""

    path: str
    options: dict[str, Any] = field(default_factory=dict)
    secret: bytes = VALUE


async def http_request(cluster: MatrixCluster, row: Row) -> HttpRequest:
    method, path = row.name.split()
    if row.name == "POST /console/edit-key":
        return HttpRequest(path, {"params": {"table": TABLE}, "data": {"key": cluster.unique(), "value": "1"}})
    if row.name == "PATCH /admin/queues":
        table = await cluster.table_with_dead_job("mail")
        return HttpRequest(path, {"params": {"table": table, "name": "mail"}, "json": {"paused": True}})
    if path in ("/admin/queues", "/console/queues", "/console/redrive-job"):
        table = await cluster.table_with_dead_job("mail")
        return HttpRequest(path, {"params": {"table": table, "name": "mail", "state": "dead", "job": DEAD_JOB}})
    if path in ("/console/pause-queue", "/console/resume-queue"):
        table = await cluster.table_with_dead_job("mail")
        name = cluster.unique()
        if path == "/console/resume-queue":
            await cluster.execute(table, kind="PUT", key=LimitKeys(QueueKeys(name)).paused, value=b"")
        return HttpRequest(path, {"params": {"table": table, "name": name}})
    if path in ("/console/redrive-jobs", "/console/purge-jobs", "/console/purge-dead-jobs"):
        table = await cluster.table_with_dead_job("mail")
        await cluster.execute(table, kind="PUT", key=QueueKeys("mail").ready("1" * 32), value=b"")
        await cluster.console_is_current()
        form = {"data": {"typed": "mail"}} if method == "POST" else {}
        return HttpRequest(path, {"params": {"table": table, "name": "mail"}, **form})
    if path.startswith("/console/") and "<" not in path:
        query, form = await _console(cluster, path.removeprefix("/console/"))
        await cluster.console_is_current()
        return HttpRequest(path, {"params": query | form} if method == "GET" else {"params": query, "data": form})
    if method == "GET":
        names = {
            "/console": "console.css",
            "/admin/actuator": "flotta_admin_http_requests",
            "/admin/may-restart": "node-1",
        }
        values = {"name": next((name for start, name in names.items() if path.startswith(start)), "")}
        body = None
    else:
        values, body = await _change(cluster, method, path.removeprefix("/admin/"))
    values = {"node_id": "node-1", "machine": "db1", "shard_id": cluster.shard("default"), "table": TABLE, **values}
    if "<number>" in path:
        values["number"] = str(await cluster.idle_operation())
    options = {} if body is None else {"content" if isinstance(body, str) else "json": body}
    return HttpRequest(re.sub(r"<(\w+)>", lambda match: values[match[1]], path), options)


async def _draining_node(cluster: MatrixCluster) -> str:
    node_id = await cluster.new_node()
    await cluster.call("DrainNode", node_id=node_id)
    return node_id


async def _mirror(cluster: MatrixCluster, *, promoted: bool) -> str:
    name, _ = await cluster.new_mirror()
    if promoted:
        await cluster.call("Mirrors/Promote", name=name)
    return name


async def _change(cluster: MatrixCluster, method: str, path: str) -> tuple[dict[str, str], Any]:
    """The values in the path, and the body."""
    match path.split("/"):
        case ["tables", "<table>"] if method == "PATCH":
            return {}, {"value_bytes_max": 100_000 + cluster.number()}
        case ["tables", "<table>"]:
            return {"table": await cluster.new_table()}, None
        case ["tables", "<table>", "shards"]:
            return {"table": await cluster.new_table()}, {"num_shards": 2}
        case ["credentials", "<name>", "bind" | "unbind" as action]:
            binding = await new_binding(cluster, is_bound=action == "unbind")
            return {"name": binding["name"]}, {"identity": binding["identity"]}
        case ["credentials", "<name>", *rest]:
            body = {"table": TABLE, "right": "admin"} if rest == ["grants"] else {} if rest else None
            return {"name": await cluster.new_credential()}, body
        case ["nodes", "<node_id>", "drain"] if method == "DELETE":
            return {"node_id": await _draining_node(cluster)}, None
        case ["nodes", "<node_id>", *rest]:
            return {"node_id": await cluster.new_node(dead=not rest)}, "DEAD" if rest == ["status"] else None
        case ["ops", "mirrors", "rejoin"]:
            return {}, {"name": await cluster.table_that_may_rejoin(), "cluster_id": NOT_HERE}
        case ["ops", "mirrors", "restore"]:
            return {}, {"name": (await cluster.new_kept_table()).name, "new_name": cluster.unique()}
        case ["ops", "mirrors", action]:
            return {}, {"name": await _mirror(cluster, promoted=action == "cancel")}
        case ["restores"]:
            return {}, {"directory": await cluster.backup(), "tables": [TABLE], "names": {TABLE: cluster.unique()}}
    one_replica = {"replication_factor": 1}
    return {}, {
        "tables": {"name": cluster.unique()},
        "credentials": {"name": cluster.unique()},
        "nodes": {"node_id": cluster.unique("node-new"), "address": cluster.node.address},
        "backups": {"directory": cluster.unique(), "tables": [TABLE]},
        "ops/trigger": {"operation": "REBALANCE"},
        "config": {"num_shards": 1, **one_replica},
        "config/shard-init": {"num_shards": 1, **one_replica},
        "replication-factors": one_replica,
        "cluster/replication-factor": one_replica,
        "tables/<table>/replication-factor": one_replica,
        "shards/resolve-key": {"key_base64": "aw=="},
        "shards/<shard_id>/replicas": ["node-1"],
        "shards/<shard_id>/leader": "node-1",
        "shards/<shard_id>/move": {"from_node_id": "node-1", "to_node_id": "node-2"},
        "shards/<shard_id>/recover": {"dry_run": True},
        "tables/<table>/drop-lost": {"dry_run": True},
        "coordinators/change": {"remove": ["c"]},
        "coordinators/recover": {"dry_run": True},
        "coordinators/replace": {"node_id": "c", "dry_run": True},
    }.get(path)


async def _console(cluster: MatrixCluster, page: str) -> tuple[dict[str, str], dict[str, str]]:
    """The query of a page, and the fields of its form."""
    match page:
        case "keys" | "key" | "key-value" | "edit-key":
            return {"table": TABLE, "prefix": ROW.decode()} | ({} if page == "keys" else {"key": ROW.decode()}), {}
        case "indexes":
            return {"table": TABLE}, {}
        case "delete-key":
            key = await cluster.new_row(TABLE)
            version = (await cluster.execute(TABLE, kind="GET", key=key)).version
            return {"table": TABLE, "key": key.decode()}, {"version": str(version)}
    return {}, await _form(cluster, page)


async def _form(cluster: MatrixCluster, page: str) -> dict[str, str]:
    match page:
        case "table-shards" | "drop-table":
            table = await cluster.new_table()
            return {"name": table, "typed": table, "table_id": cluster.table_id(table), "number": "2"}
        case "table-replicas":  # the preview refuses the current factor, and other rows set that of all tables to 1
            return {"name": await cluster.new_table(), "number": "1"}
        case "credential" | "rotate-token" | "set-right" | "drop-credential":
            name = await cluster.new_credential()
            return {"name": name, "typed": name, "table": TABLE, "right": "admin"}
        case "drain" | "remove-node" | "node-status":
            node_id = await cluster.new_node(dead=page == "remove-node")
            return {"id": node_id, "typed": node_id, "status": "DEAD"}
        case "end-drain":
            return {"id": await _draining_node(cluster)}
        case "operation" | "cancel-operation":
            return {"number": str(await cluster.idle_operation())}
        case "backup":
            return {"name": await cluster.backup()}
        case "restore" | "restore-table" | "continue-restore" | "abandon-restore":
            backup = await cluster.backup()
            return {"from": backup, "typed": backup, "table": TABLE, "as": cluster.unique()}
        case "promote-mirror" | "cancel-promotion":
            return {"name": await _mirror(cluster, promoted=page == "cancel-promotion")}
    return {
        "sign-in": {"secret": OWN_SECRET},
        "node": {"id": "node-1"},
        "table": {"name": TABLE},
        "create-table": {"name": cluster.unique(), "shards": "1"},
        "create-credential": {"name": cluster.unique()},
        "table-options": {"name": TABLE, "largest": str(100_000 + cluster.number())},
        "back-up-now": {"name": cluster.unique(), "tables": TABLE},
    }.get(page, {})
