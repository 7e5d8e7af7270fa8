"""A valid request for each gRPC row of the matrix. A method that is not named here gets an empty message."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from flotta_cluster.tables.namespace_rows import HELD_BOUNDS
from flotta_cluster.tables.namespaces import LOCK_NAMESPACE
from flotta_proto.flotta import cross_shard_pb2, locks_pb2, storage_pb2, txn_pb2
from flotta_proto.flotta.queues_pb2 import TakeRequest
from flotta_runtime.armada_rows import Packer

from tests.harness.queues.queue_steps import MAIL, enqueue, job, lease
from tests.integration.security.matrix_cluster import (
    IDLE_STEPS,
    INDEX,
    NAMESPACE,
    NOT_HERE,
    OPEN_TABLE,
    ROW,
    SECRET,
    TABLE,
    VALUE,
    MatrixCluster,
)
from tests.integration.security.matrix_table import Row

Fields = dict[str, Any]
NAMESPACE_TABLE = f"ns/{NAMESPACE}"
ABSENT = b"absent"
LOCK_TTL_MS = 3_600_000


@dataclass
class GrpcRequest:
    """`evidence`: asked after a call whose reply does not say what it did; its result counts as part of the reply."""

    messages: list[Fields]
    secret: bytes = VALUE
    evidence: Callable[[], Awaitable[bytes]] | None = None


async def grpc_request(cluster: MatrixCluster, row: Row, caller: str) -> GrpcRequest:
    """Prepares what the request needs. `caller` is a credential that may write, for locks that it must hold."""
    service, method = row.method.split("/")
    name, _, variant = row.name.partition(" (")
    kind = name.split()[1:]
    if service.startswith("grpc.reflection"):
        request: Fields | GrpcRequest = {"list_services": "*"}
    elif service.startswith(("grpc.health", "flotta.figures", "flotta.pipeline")):
        request = {}
    elif service.endswith("QueueStatistics"):
        request = {"table": await cluster.table_with_dead_job(VALUE.decode()), "queue": "mail" if variant else ""}
    elif service.endswith("JobGroups"):
        request = {"table": await cluster.table_with_dead_job(VALUE.decode()), "queue": "mail"}
    elif service == "flotta.jobs.v1.Jobs":
        request = await _jobs(cluster, method, kind, variant)
    elif service == "flotta.tables.v1.Tables":
        request = await _tables(cluster, method, variant)
    elif service.startswith("flotta.indexes"):
        request = await _indexes(cluster, method, variant)
    elif service == "flotta.sizes.v1.TableSizes":
        request = GrpcRequest([{"with_shards": True}], cluster.table_id(TABLE).encode())
    elif row.service == "coordinator":
        request = await _coordinator(cluster, f"{service.rpartition('.')[2]}/{method}")
    elif row.service == "storage node":
        request = await _storage(cluster, method, kind)
    elif service.startswith("primatomic"):
        request = await _primatomic(cluster, service, method, caller)
    elif service.startswith(("regatta", "maintenance")):
        request = await _armada(cluster, method, kind)
    elif service.startswith(("kvdb", "flotta.kv")):
        request = await _keys(cluster, service, method, kind)
    elif service.endswith("CrossShard"):
        request = await _cross_shard(cluster, *kind, only_reads=bool(variant))
        if method == "Reserve":
            request |= {"ticket": 1, "hold_ms": 1}
        elif method == "CommitShared":
            request["shared_shards"] = 2
            request["tables"][1]["txn"].pop("compares", None)
        elif method == "CommitQueried":
            await _add_query(cluster, request["tables"][1], only_queries=bool(variant))
        elif method == "CommitKeyed":  # the key belongs to the first table
            request = {"tables": request["tables"][::-1], "idempotency_key": cluster.unique(), "answer": b"1"}
    else:
        request = await _flotta(cluster, method, kind, variant)
    return request if isinstance(request, GrpcRequest) else GrpcRequest([request])


def _naming(fields: Fields) -> GrpcRequest:
    """A request whose secret is the name of a table or of a lock's holder."""
    return GrpcRequest([fields], SECRET.encode())


async def _key_request(cluster: MatrixCluster, table: str, kind: str) -> Fields:
    if kind == "put":
        return {"key": cluster.unique().encode(), "value": b"1"}
    return {"key": ROW if kind == "get" else await cluster.new_row(table)}


async def new_binding(cluster: MatrixCluster, *, is_bound: bool) -> Fields:
    """A new credential, and the identity of a certificate."""
    fields = {"name": await cluster.new_credential(), "identity": f"CN={cluster.unique()}"}
    if is_bound:
        await cluster.call("Access/Bind", **fields)
    return fields


async def _keys(cluster: MatrixCluster, service: str, method: str, kind: list[str]) -> Fields:
    table = TABLE if service == "flotta.kv.v2.Kv" else "default"
    if method == "Batch":  # the first item must not decide for the others
        fields = {"items": [{"get": {"key": ABSENT}}, {kind[1]: await _key_request(cluster, table, kind[1])}]}
        return fields if table == "default" else {"table": table, **fields}
    if method == "BatchGet":
        return {"keys": [ABSENT, ROW]}
    if method == "GetAll":  # nor the first table
        return {"items": [{"table": OPEN_TABLE, "get": {"key": ABSENT}}, {"table": TABLE, "get": {"key": ROW}}]}
    method = method.removesuffix("Extended").removesuffix("From")
    fields = {"prefix": ROW} if method == "Scan" else await _key_request(cluster, table, method.lower())
    return fields if table == "default" else {"table": table, method.lower(): fields}


async def _txn(cluster: MatrixCluster, branch: str, step: str) -> Fields:
    """Takes this branch, whose second step is of this kind."""
    fields = await _key_request(cluster, TABLE, step) | {"add": {"number": 1}, "touch": {"ttl_ms": 10**9}}.get(step, {})
    if step in ("rewrite", "put_unless", "restore"):
        fields = {"key": cluster.unique().encode(), "value": VALUE}
    if step == "put_until":
        fields = {"key": cluster.unique().encode(), "value": VALUE, "expire_at_ms": 4_000_000_000_000}
    if step == "touch_until":
        fields = await _key_request(cluster, TABLE, "touch") | {"expire_at_ms": 4_000_000_000_000}
    if step == "bounded_add":
        fields = {"key": cluster.unique().encode(), "number": 1, "max": 1}
    if step == "restore":
        fields["create_time_ms"] = 1
    if step == "put_unless":
        fields["unless_key"] = fields["key"]
    compare = {"key": ROW, "relation": "EQUAL" if branch == "success" else "NOT_EQUAL"}
    return {"compares": [compare], branch: [{"get": {"key": ABSENT}}, {step: fields}]}


async def _cross_shard(cluster: MatrixCluster, branch: str, step: str, *, only_reads: bool) -> Fields:
    """The deciding table is open, so a refusal is about the other one."""
    txn = await _txn(cluster, branch, step)
    del txn[branch][0 : 2 if only_reads else 1]
    deciding = {"success": [{"put": {"key": cluster.unique().encode(), "value": VALUE}}]}
    return {"tables": [{"name": OPEN_TABLE, "txn": deciding}, {"name": TABLE, "txn": txn}]}


async def _jobs(cluster: MatrixCluster, method: str, kind: list[str], variant: str) -> Fields:
    """Either the queue's table or that of the steps is open, so a refusal is about the other one."""
    new_job = {"table": OPEN_TABLE, "queue": "new", "group": "ann" if "group" in variant else ""}
    if method == "Commit" and "queue" not in variant:
        return {"jobs": [new_job], **await _cross_shard(cluster, *kind, only_reads=bool(variant))}
    protected_job = new_job | {"table": await cluster.table_with_dead_job(VALUE.decode())}
    jobs = [protected_job] if "one queue" in variant else [new_job, protected_job]
    return {"job": protected_job} if method == "Enqueue" else {"jobs": jobs}


async def _add_query(cluster: MatrixCluster, table: Fields, *, only_queries: bool) -> None:
    """Its range is empty, so it holds."""
    table["queries"] = [{"index_id": await cluster.index_id(TABLE), "index": INDEX["name"], "start": b"z", "end": b"z"}]
    if only_queries:
        del table["txn"]


def _invocation(cluster: MatrixCluster) -> Fields:
    return {"function": "label", "arguments": [{"data": cluster.unique().encode()}, {"number": 1}]}


async def _take(cluster: MatrixCluster) -> Fields:
    """A take from a new queue, which has one job."""
    table = cluster.unique("table")
    await cluster.call("v1.Tables/CreateWithTags", name=table)
    await cluster.protect(table)
    await cluster.settle()
    txn = txn_pb2.Txn(success=[lease("a"), *enqueue(job(1), body=VALUE)])
    await cluster.execute(table, kind="TXN", key=MAIL.prefix, value=txn.SerializeToString())
    return {"table": table, "queue": "mail", "consumer": "a", "jobs_max": 1}


async def _operation(cluster: MatrixCluster, name: str, *step: str) -> tuple[str, Fields]:
    """A table, and a request to its shard."""
    table, fields = TABLE, {}
    match name:
        case "GET" | "PUT" | "DELETE":
            fields = await _key_request(cluster, table, name.lower())
        case "SCAN" | "SCAN_VIEW" | "SCAN_EXTENDED" | "SCAN_EXTENDED_VIEW":
            fields = {"scan": {"start": ROW, "rows_max": 100, "bytes_max": 10_000}}
        case "SCAN_SHARDS" | "SCAN_SHARDS_EXTENDED":
            epoch = cluster.state.shards[cluster.shard(table)].epoch
            fields = {"epoch": epoch, "scan": {"start": ROW, "rows_max": 100, "bytes_max": 10_000}}
        case "SCAN_INDEX" | "SCAN_INDEX_VIEW":
            fields = {"scan": {"index_id": await cluster.index_id(table), "rows_max": 100, "bytes_max": 10_000}}
        case "TXN" | "READ_TXN":
            fields = {"key": ROW, "value": txn_pb2.Txn(**await _txn(cluster, *step)).SerializeToString()}
        case "CALL":
            fields = {"key": ROW, "value": txn_pb2.Invocation(**_invocation(cluster)).SerializeToString()}
        case "CALL_MANY":
            calls = txn_pb2.CallManyRequest(calls=[{"call": _invocation(cluster), "key": ROW}])
            fields = {"key": ROW, "value": calls.SerializeToString()}
        case "KEEP_ROWS":
            table = (await cluster.new_kept_table()).name
        case "CLEAR":
            key = await cluster.new_row(table)
            fields = {"scan": {"start": key, "end": key + b"\0"}}
        case "CHANGES":
            fields = await _changes_after_now(cluster, table)
            await cluster.execute(table, kind="PUT", key=ROW, value=VALUE)
        case "LOCK":
            create = locks_pb2.LockRequest(gateway="matrix", number=1, lock=cluster.unique(), create={})
            table, fields = NAMESPACE_TABLE, {"key": ROW, "value": create.SerializeToString()}
        case "TAKE":
            take = TakeRequest(**await _take(cluster))
            table, fields = take.table, {"key": MAIL.lease("a"), "value": take.SerializeToString()}
        case "RENEW_PART":
            fields = {"value": bytes(16)}
        case "MIRROR":
            table = await cluster.protect((await cluster.new_mirror())[0])
        case "RESERVE":
            fields = {"ticket": 1}
        case "PREPARE" | "PREPARE_QUERIED" | "DECIDE" | "DECIDE_KEYED" | "DECIDE_QUERIED":
            # Of an epoch that is over, so that nothing stays locked.
            group = cluster.state.shards[cluster.shard(table)].group_id
            message = cross_shard_pb2.Prepare if name.startswith("PREPARE") else cross_shard_pb2.Decide
            asked = message(attempt={"id": bytes(16), "home_group": group}, txn={"compares": [{"key": ROW}]})
            if name == "DECIDE_KEYED":
                asked.is_keyed = True
            if name.endswith("QUERIED"):
                asked.queries.add(index_id=1, digest=bytes(16))
            fields = {"value": asked.SerializeToString()}
    if name in ("SCAN_VIEW", "SCAN_INDEX_VIEW", "SCAN_EXTENDED_VIEW", "CONFIRM_VIEW", "CLOSE_VIEW"):
        fields["view"] = storage_pb2.ViewOpened.FromString((await cluster.execute(table, kind="OPEN_VIEW")).value).view
    return table, {"kind": name, **fields}


async def _changes_after_now(cluster: MatrixCluster, table: str) -> Fields:
    newest = storage_pb2.ShardChanges.FromString((await cluster.execute(table, kind="CHANGES", changes={})).value)
    return {"changes": {"after": newest.upto, "shard_count": 1, "bytes_max": 10_000, "at_once": True}}


async def _ask_for_holders(cluster: MatrixCluster, kind: str) -> GrpcRequest:
    start, end = HELD_BOUNDS
    txn = txn_pb2.Txn(success=[{"get": {"key": start, "range_end": end}}])
    fields = {
        "SCAN": {"scan": {"start": start, "rows_max": 1_000, "bytes_max": 100_000}},
        "CHANGES": await _changes_after_now(cluster, NAMESPACE_TABLE),
        "READ_TXN": {"key": ROW, "value": txn.SerializeToString()},
    }[kind]
    await _held_lock(cluster, "admin")
    unfiltered = await cluster.execute(NAMESPACE_TABLE, kind=kind, **fields)
    assert SECRET.encode() in unfiltered.value, "the storage node has the holder for this request"
    return _naming({"table_id": cluster.table_id(NAMESPACE_TABLE), "request": {"kind": kind, **fields}})


async def _snapshot(cluster: MatrixCluster, method: str, variant: str) -> Fields | GrpcRequest:
    snapshot = (await cluster.call("Snapshots/Open", caller="admin", table=TABLE)).snapshot
    (part,) = [{field.name: value for field, value in part.ListFields()} for part in snapshot.parts]
    if variant:
        part["shard_id"] = cluster.shard(OPEN_TABLE)
    fields = {"snapshot": {"parts": [part]}}
    if method != "Close":
        return {**fields, "scan": {"prefix": ROW}}

    async def is_closed() -> bytes:
        page = await cluster.call("Snapshots/Scan", caller="admin", **fields)
        return b"" if page.entries else b"closed"

    return GrpcRequest([fields], b"closed", is_closed)


async def _flotta(cluster: MatrixCluster, method: str, kind: list[str], variant: str) -> Fields | GrpcRequest:
    match method:
        case "Commit":
            return {"table": TABLE, "txn": await _txn(cluster, *kind)}
        case "Call":
            return {"table": TABLE, "call": _invocation(cluster)}
        case "CallMany":
            return {"table": TABLE, "calls": [{"table": OPEN_TABLE, "call": _invocation(cluster)}]}
        case "Take":
            return await _take(cluster)
        case "Clear":
            key = await cluster.new_row(TABLE)
            return {"table": TABLE, "start": key, "end": key + b"\0"}
        case "OpenTables":
            return {"tables": [TABLE], "strict": True}
        case "Scan" | "ScanExtended" | "ScanFrom" | "Read" | "Close":
            return await _snapshot(cluster, method, variant)
        case "Watch" if variant:
            await _held_lock(cluster, "admin")
            return _naming({"table": NAMESPACE_TABLE, "present": True})
        case "Watch":
            return {"table": TABLE, "prefix": ROW, "present": True}
        case "Prove":
            origin = {"cluster_id": cluster.state.cluster_id, "table_id": cluster.table_id(TABLE)}
            newest = await cluster.execute(TABLE, kind="CHANGES")
            return {"table": TABLE, "after": {**origin, "shards": [{"shard_count": 1, "revision": newest.revision}]}}
        case "Describe":
            return _naming({})
        case "Ask" if variant:
            return await _ask_for_holders(cluster, kind[0])
        case "Ask":
            table, operation = await _operation(cluster, *kind)
            return {"table_id": cluster.table_id(table), "request": operation}
    return {"table": TABLE}


async def _tables(cluster: MatrixCluster, method: str, variant: str) -> Fields | GrpcRequest:
    match method:
        case "Drop":
            table = await cluster.new_table()
            return {"table_id": cluster.table_id(table)} if variant else {"name": table}
        case "CreateGrowing" | "CreateInZone" | "CreateWithOptions":
            return {"table": {"name": cluster.unique()}}
        case "SetGrow" | "SetLeaderZone":
            return {"options": {"name": TABLE, "value_bytes_max": 100_000 + cluster.number()}}
        case "Alter":
            values = {"value_bytes_max": 100_000 + cluster.number()}
            return {"name": TABLE, "options": {"names": list(values), "values": values}}
        case "SetOptions":
            return {"name": TABLE, "value_bytes_max": 100_000 + cluster.number()}
        case "List":
            return _naming({})
    return {"name": cluster.unique()}


async def _indexes(cluster: MatrixCluster, method: str, variant: str) -> Fields | GrpcRequest:
    if method == "Create":
        return {"table": await cluster.new_table(), "index": INDEX}
    if method == "CreateExtended":
        return {"table": await cluster.new_table(), "index": INDEX | {"strict": True}}
    if method == "Extract":
        index = INDEX | {"fields": [{"path": "age", "type": "INT"}]}
        return {"table": TABLE, "index": index, "rows": [{"key": b"ann", "value": b"{}"}]}
    table = await cluster.new_table() if method == "Drop" else TABLE
    await cluster.index_id(table)
    if method.startswith("Query"):
        snapshot = await _snapshot(cluster, "Scan", "") if variant else {}
        return {**snapshot, "table": table, "index": INDEX["name"], "scan": {}}
    if method == "Sum":
        return {"query": await _indexes(cluster, "Query", variant), "group_by": "$created"}
    return {"table": table, "name": INDEX["name"]} if method == "Drop" else GrpcRequest([{"table": table}], b"$created")


async def _held_lock(cluster: MatrixCluster, caller: str, rw: str = "", *, held: bool = True) -> tuple[Fields, int]:
    """The fields that name a new lock, and its fencing token."""
    lock = {"namespace": NAMESPACE, "key": cluster.unique("lock")}
    await cluster.call(f"Create{rw}Lock", caller=caller, ttl_ms=LOCK_TTL_MS, **lock)
    cluster.locks.append((caller, rw, lock))
    return lock, (await cluster.call(f"Acquire{rw}Lock", caller=caller, **lock)).token if held else 0


async def _primatomic(cluster: MatrixCluster, service: str, method: str, caller: str) -> Fields | GrpcRequest:
    new = {"namespace": NAMESPACE, "key": cluster.unique()}
    if method == "AcquireTransientLock":
        new["namespace"] = LOCK_NAMESPACE
        cluster.locks.append((caller, "", new))
        return new
    if service.endswith("LockService"):
        if method.startswith("Create"):
            return new
        lock, _ = await _held_lock(cluster, caller, "RW" * ("RW" in method), held=not method.startswith("Acquire"))
        return _naming(lock)
    if service.endswith("MemoryService"):
        if method != "AllocateMemory":
            await cluster.call("AllocateMemory", caller=caller, size_bytes=100, **new)
            await cluster.call("WriteMemory", caller=caller, data=VALUE, **new)
        sized = {"size_bytes": 200}
        return new | {"AllocateMemory": sized, "ResizeMemory": sized, "WriteMemory": {"data": b"1"}}.get(method, {})
    old = {"namespace": NAMESPACE, "key": (await cluster.new_row(NAMESPACE_TABLE)).decode()}
    if service.endswith("HolderService"):
        lock, token = await _held_lock(cluster, caller)
        guard = {"lock": lock["key"], "token": token}
        return {
            "KeepAlive": {"namespace": NAMESPACE, "held": [{"key": lock["key"], "claim": "claim", "renew": True}]},
            "PutKey": {"put": new, "guard": guard},
            "DeleteKey": {"delete": old, "guard": guard},
        }[method]
    return {
        "CreateNamespace": {"namespace": cluster.unique()},
        "GetKey": {"namespace": NAMESPACE, "key": ROW.decode()},
        "ListKeys": GrpcRequest([{"namespace": NAMESPACE}], old["key"].encode()),
        "PutKey": new,
        "DeleteKey": old,
        "CompareAndSwap": {**old, "expected": b"1", "newValue": b"2"},
    }.get(method, {})


async def _armada(cluster: MatrixCluster, method: str, kind: list[str]) -> Fields | GrpcRequest:
    table = {"table": TABLE.encode()}
    match method:
        case "Range" | "IterateRange" | "Put" | "DeleteRange":
            return table | await _key_request(
                cluster, TABLE, {"Put": "put", "DeleteRange": "delete"}.get(method, "get")
            )
        case "Txn":
            branch, step = kind
            compare = {"key": ROW, "value": VALUE, "result": "EQUAL" if branch == "success" else "NOT_EQUAL"}
            fields = await _key_request(cluster, TABLE, {"request_range": "get", "request_put": "put"}.get(step, ""))
            return {**table, "compare": [compare], branch: [{"request_range": {"key": ABSENT}}, {step: fields}]}
        case "Create":
            return {"name": cluster.unique()}
        case "Delete":
            return {"name": await cluster.new_table()}
        case "List" | "Status":
            return _naming({})
        case "Backup":
            return table
        case "Restore":
            name = await cluster.new_table()
            packer = Packer(name)
            data = packer.add(ROW, b"restored") + packer.finish()
            return GrpcRequest([{"info": {"table": name.encode()}}, {"chunk": {"data": data, "len": len(data)}}])
        case "Reset":
            return {"table": (await cluster.protect((await cluster.new_mirror())[0])).encode()}
    return {}


async def _storage(cluster: MatrixCluster, method: str, kind: list[str]) -> Fields:
    shard = cluster.state.shards[cluster.shard("default")]
    match method:
        case "Execute":
            table, operation = await _operation(cluster, *kind)
            return {"operations": [{"call": 1, "shard_id": cluster.shard(table), **operation}]}
        case "Get" | "Set" | "Delete":
            return await _key_request(cluster, "default", {"Get": "get", "Set": "put"}.get(method, ""))
        case "ReplicateSet" | "ReplicateDelete":
            return {"shard_id": shard.shard_id, "epoch": shard.epoch, "key": ROW}
        case "Replicate":
            return {"operation": "DELETE", "key": ROW}
        case "Dump" | "Load" | "LoadUnfinished" | "Written" | "Survey":
            return {"shard_id": shard.shard_id}
    return {}


async def _mirror(cluster: MatrixCluster, method: str) -> Fields:
    source = {"name": cluster.unique(), "table_id": f"t{cluster.number()}", "num_shards": 1}
    if method == "Create":
        return {"cluster_id": NOT_HERE, "source": source}
    limited = {"cluster_id": NOT_HERE, "source": {**source, "anonymous": 1}}
    if method == "CreateLimited":
        return limited
    if method == "Limit":
        return {"table_id": (await cluster.call("Mirrors/CreateLimited", **limited)).table_id, "anonymous": 0}
    if method == "Restore":
        return {"table_id": (await cluster.new_kept_table()).table_id, "name": cluster.unique()}
    name, table_id = await cluster.new_mirror(shown=method != "Show")
    method = method.removesuffix("WithOptions")
    if method in ("Commit", "Cancel", "Finish"):
        await cluster.call("Mirrors/Promote", name=name, unsafe=method == "Finish")
    mirror = cluster.state.tables[table_id].mirror
    dropped = {"table_id": table_id, "cluster_id": NOT_HERE, "source_id": mirror.table_id}
    return {
        "Promote": {"name": name},
        "SetIndexes": {"table_id": table_id, "indexes": [INDEX]},
        "SetExactIndexes": {"table_id": table_id, "indexes": [INDEX | {"extraction": 2}]},
        "Rejoin": {"table_id": table_id, "cluster_id": "restored", "source": source, "confirmed": True},
        "Commit": {"table_id": table_id, "began": mirror.began, "has_request_ids": True},
        "Drop": dropped,
        "SetAside": {"mirror": dropped, "keep_ms": 3_600_000},
        "KeepRows": {"table_id": table_id, "copy": 1, "keep_ms": 3_600_000},
        "NoteSource": {"table_id": table_id, "copy": 1, "rolled_back": True},
    }.get(method, {"table_id": table_id})


async def _coordinator(cluster: MatrixCluster, method: str) -> Fields:
    shard, node = cluster.state.shards[cluster.shard("default")], cluster.state.nodes["node-1"]
    match method.split("/"):
        case "Mirrors", name if name != "List":
            return await _mirror(cluster, name)
        case "Access", "Create":
            return {"name": cluster.unique()}
        case "Access", "Drop" | "Grant" | "Rotate" as name:
            more = {
                "Grant": {"grant": {"table": TABLE, "right": "ADMIN"}},
                "Rotate": {"digest": f"{cluster.number():064x}"},
            }
            return {"name": await cluster.new_credential(), **more.get(name, {})}
        case "Access", "Bind" | "Unbind" as name:
            return await new_binding(cluster, is_bound=name == "Unbind")
        case "Sizes", "Report":
            return {"node_id": "node-1", "store_id": "another"}
        case "Namespaces", "Create":
            return {"name": cluster.unique(), "owner": "cluster-write"}
        case "StagedTables", "Stage":
            return {"name": cluster.unique()}
        case "StagedTables", _:
            return {"table_id": (await cluster.call("StagedTables/Stage", name=cluster.unique())).table.table_id}
        case "Coordinator", "SetNodeStatus":
            return {"node_id": await cluster.new_node(), "status": "DEAD"}
        case "Operator", "DrainNode":
            return {"node_id": await cluster.new_node()}
        case "Operator", "RemoveNode":
            return {"node_id": await cluster.new_node(dead=True)}
        case "Operator", "SetShardCount":
            return {"table": await cluster.new_table(), "num_shards": 2}
        case "Operator", "CancelJob":
            return {"number": await cluster.idle_operation()}
        case "Operator", "EndCopy":
            return {"number": await cluster.idle_operation(), "outcome": "done"}
        case "Operator", "ReportCopy":
            return {"number": await cluster.idle_operation(), "steps": IDLE_STEPS, "left": 1}
    itself = {"node_id": node.node_id, "store_id": node.store_id, "address": node.address}
    leader = {"shard_id": shard.shard_id, "epoch": shard.epoch, "leader_node_id": node.node_id}
    return {
        "Coordinator/ResolveShard": {"key": ROW},
        "Coordinator/GetNode": {"node_id": node.node_id},
        "Coordinator/Heartbeat": {"node_id": node.node_id},
        "Coordinator/RegisterNode": {"node_id": cluster.unique("node-new"), "address": node.address},
        "Coordinator/InitShards": {"num_shards": 1, "replication_factor": 1},
        "Coordinator/SetShardReplicas": {"shard_id": shard.shard_id, "replicas": [node.node_id]},
        "Coordinator/SetShardLeader": leader,
        "Coordinator/ReportShardLeader": leader,
        "Cluster/ExplainShard": {"shard_id": shard.shard_id},
        "Cluster/NodeHello": itself,
        "Cluster/NodeHeartbeat": itself,
        "Gateways/Announce": {"gateway": {"gateway_id": "gone"}, "leaving": True},
        "Gateways/AnnounceAdmin": {"admin": {"admin_id": "gone"}, "leaving": True},
        "Gateways/ReportProcess": {"name": "gone", "stage": "STOPPED"},
        "Gateways/AddConsoleCode": {"code_id": "code"},
        "Operator/BeginCopy": {"directory": NOT_HERE},
        "Operator/BeginCompaction": {"steps": IDLE_STEPS},
        "Operator/SetReplicationFactor": {"replication_factor": 1},
        "Operator/SetAllReplicationFactors": {"replication_factor": 1},
        "Machines/Retire": {"machine": "db1"},
        "Machines/Shrink": {"machine": "db1"},
        "Machines/Probe": {"address": node.address},
        "Operator/SetTableReplicationFactor": {"table": TABLE, "replication_factor": 1},
        "Operator/CancelMove": {"shard_id": shard.shard_id},
    }.get(method, {})
