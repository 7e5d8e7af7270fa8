"""The table of `test_blank_arguments.py`. Each argument needs a row in `VALID`, `NARROWING` or `NEUTRAL`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import flotta
from flotta import primatomic

from tests.integration.arguments.marked_site import YEARLY, Site

EXCEPTIONS = """
    Table.scan Table.count Snapshot.scan Snapshot.count Transaction.scan Conditional.scan | limit=None
    Index.scan Index.count TransactionIndex.scan TransactionIndex.count | limit=None
    Queue.peek Queue.dead testing.run_jobs primatomic.Client.list_keys | limit=None
    primatomic.Client.read_memory | length=None
    Table.delete Session.delete Delete Table.put Session.put Put | if_version=None
    Table.put Session.put Put Table.put_many Table.update Table.increment | ttl_ms=None
    Transaction.put Transaction.update Transaction.increment Transaction.add Conditional.put | ttl_ms=None
    Table.increment Transaction.increment Transaction.add Conditional.increment | min=None min=zero max=None
    Table.put Session.put Put Table.put_many Table.update Table.increment | expire_at=None
    Transaction.put Transaction.update Transaction.increment Transaction.add Conditional.put | expire_at=None
    Table.touch Conditional.touch | expire_at=None
    Table.scan Snapshot.scan Transaction.scan Index.scan TransactionIndex.scan | offset=None offset=zero
    primatomic.Client.read_memory | offset=None offset=zero
    Index.scan Index.count TransactionIndex.scan TransactionIndex.count | start=empty
    scan index_scan | offset=zero
    scan export index_scan | start=zero
"""
"""Calls, and the blanks that may widen them: None for an optional limit, TTL, position or condition, and blanks that
are values like any other, such as an offset of 0, or the key `0` on the command line."""

VALID: dict[str, Any] = {
    "key": "mark2",
    "keys": ["mark2"],
    "gets": [("rows", "mark2"), ("rows", "missing")],
    "value": "{}",
    "values": ["mark2"],
    "entries": {"mark2": "{}"},
    "operations": [flotta.Get("mark2")],
    "calls": [flotta.Call("unknown", key="mark2")],
    "function": lambda value: value,
    "callback": lambda change: None,
    "name": "rows",
    "fields": [flotta.IndexField("name", str)],
    "path": "name",
    "field": "size",
    "version": 1,
    "ttl_ms": 3_600_000,
    "delay_ms": 3_600_000,
    "cron": YEARLY,
    "schedules": [flotta.Schedule("other", YEARLY, "x")],
    "parts": ["mark2"],
    "data": flotta.key("mark2"),
    "url": "flotta://127.0.0.1:1",
    "internal_token": "token",
    "copy": {},
    "tables": ["rows"],
    "namespace": "space",
    "size_bytes": 15,
    "size": 1,
    "offset": 0,
    **dict.fromkeys(("value_bytes", "expected_value", "new_value"), "x"),
}
"""The value of a required argument of the SDK, unless `row_of` has another."""

NARROWING: dict[str, Any] = {
    **dict.fromkeys(("prefix", "start", "end", "tag", "any_of"), "mark2"),
    **dict.fromkeys(("limit", "offset", "count"), 1),
    **dict.fromkeys(("dry_run", "keys_only", "head_only", "dead"), True),
    "if_version": 10**9,
    "ttl_ms": 3_600_000,
    "expire_at": 4_000_000_000_000,
    "min": 10**9,
    "max": -1,
    "length": 5,
    "dedup": "once",
    "state": "dead",
    "table": "queues",
}
"""For an optional argument that selects something, a value that selects less than all. Blanks are compared with it."""

NEUTRAL = """
    default_ttl default_ttl_ms expire_from keep_expiry
    before job jobs persist return_errors where
    address admin after any_client arguments at atomic attempts_max backoff_ms backoff_ms_max by by_alias bytes_ ca_file
    catch_up catch_up_ms cert_file client_ca_file columns concurrency config consistency coordinator coordinators
    credential_ca_file
    decimal_mark dedup_ms default delay delay_ms directory encoding endpoint error everything exist_ok file
    first_row format_ gateway gone group grow has_crashed header_line idempotent_writes idle_ms if_absent ignore_case
    is_list job_group jwt_token keep key key_file keys leader_zone lease_ms max_staleness_ms missing_ok more nulls
    on_decode_error on_error on_lost on_progress overlap page_size prefetch present previous priority rate read_only
    relation replace replicas request_id resume reverse run_ms_max running separator server_name shards skip_first
    skip_last strict tag_type tags target timeout timeout_ms tls tls_ca tls_cert tls_key tls_server_name token ttl
    type types unique until value_bytes_max values wait wait_max write zone
    group_by sum_
    advance_ms all_ comment extend_ttls retry_on tick token_file
"""
"""The other optional arguments. Their blanks are compared with the call that omits them."""

BYTES_TOO = (
    "key",
    "value",
    "data",
    "token",
    "after",
    "dedup",
    "prefix",
    "end",
)  # whose empty value may be str or bytes
ADDRESSES = ("gateway", "admin", "coordinators", "address", "add")  # of commands, which would take `0` for a host

NOT_RUN = {
    "dev": "data host gateway_port admin_port regatta_port shards",
    "server": "join data host extra_name port archive shards tls_cert tls_key tls_ca zone log_level log_format",
    "server certificate": "name out data timeout",
    "server check": "data host port timeout",
    "server settings": "data timeout",
    "server rotate": "step secrets data timeout",
    "worker": "modules processes queues recycle_after stop_timeout health_address",
    "watch-map": "count coordinators",
    "Transaction.commit": "write",
    "Codec.encode": "value",
    "Codec.decode": "data",
}
"""Commands that start processes or wait for the cluster to change, and methods that the SDK calls itself, with
their arguments."""

REFUSED = """
    Table.call Client.drop_table primatomic.Client.release_lock primatomic.Client.release_rw_lock
    primatomic.Client.allocate_memory primatomic.Client.free_memory
"""
"""Calls whose valid form fails here too, so that it cannot remove what other rows need."""


def _do_nothing() -> None:
    """A hook."""


def row_of(site: Site, name: str) -> dict[str, Any]:
    """The arguments that a call of the SDK needs to succeed, where they differ from `VALID`."""
    rows: dict[str, dict[str, Any]] = {
        "Table.create_index": {"name": "name", "exist_ok": True},
        "Table.drop_index": {"name": "missing", "missing_ok": True},
        "Table.transact": {"function": lambda t: t.get("mark2")},
        "Table.call": {"function": "unknown"},
        "Table.call_many": {"return_errors": True},
        "Call": {"function": "unknown"},
        "Table.delete_range": {"everything": True},
        "Conditional.delete_range": {"everything": True},
        "Table.watch": {"present": True},
        "Table.rewrite": {"function": lambda _: b'{"name": "other"}'},
        "Client.create_table": {"exist_ok": True},
        "Client.drop_table": {"name": "missing"},
        "Client.set_table_options": {"value_bytes_max": 1_000},
        "Client.queue": {"name": "mail"},
        "Queue.limit": {"rate": "9/s", "running": 9},
        "hooks.on_dead": {"function": lambda queue, job: None},
        "hooks.on_start": {"function": _do_nothing},
        "hooks.remove": {"function": _do_nothing},
        "hooks.on_stop": {"function": _do_nothing},
        "Queue.redrive": {"job_id": site.dead_id},
        "Queue.unschedule": {"name": "yearly"},
        "Transaction.enqueue": {"queue": site.mail},
        "Consumer.take": {"timeout_ms": 0},
        "key": {"parts": [], "tag": "mark2"},
        "testing.run_jobs": {"queues": [site.mail]},
        "primatomic.Client.free_memory": {"key": "missing"},
        "primatomic.Client.read_memory": {"key": "region", "offset": 5},
        "Live.wait_for": {"key": "mark2"},
    }
    for method in ("Table.touch", "Conditional.touch"):
        rows[method] = {"ttl_ms": VALID["ttl_ms"]}
    for method in ("Table.index", "Snapshot.index", "Transaction.index"):
        rows[method] = {"name": "name"}
    for method in ("Table.increment", "Conditional.increment", "Transaction.increment", "Transaction.add"):
        rows[method] = {"key": "counter"}
    for method in ("Index.scan", "Index.count", "TransactionIndex.scan", "TransactionIndex.count"):
        rows[method] = {"values": []}
    for method in ("Index.sum", "TransactionIndex.sum"):
        rows[method] = {"values": []}
    for method in ("Queue.get", "Queue.cancel"):
        rows[method] = {"job_id": site.ready_id}
    owner, _, method = name.rpartition(".")
    if name not in rows and owner.startswith("primatomic") and not method.startswith(("list", "live", "create_name")):
        keys = {"_memory": "region", "rw_lock": "rw", "_lock": "lock", "lock": "held"}
        return {"key": next((key for ending, key in keys.items() if method.endswith(ending)), "mark21")}
    return rows.get(name, {})


Use = Callable[[Site, Callable[..., Any]], Any]
"""Passes the object that has a method to a function that calls it. Keywords are further arguments of the method."""


def _on(make: Callable[[Site], Any], then: Callable[[Site, Any], Any] = lambda _, result: result) -> Use:
    return lambda site, call: then(site, call(make(site)))


def _inside(enter: Callable[[Site], Any], use: Callable[..., Any] = lambda target, call: call(target)) -> Use:
    def use_inside(site: Site, call: Callable[..., Any]) -> Any:
        with enter(site) as target:
            return use(target, call)

    return use_inside


def _close(_: Site, client: Any) -> None:
    """The client sends no request, because a blank address may name another cluster."""
    client.close()


def _acknowledge(site: Site, call: Callable[..., Any]) -> None:
    with site.mail.consume() as consumer:
        (job,) = consumer.take()
        site.client.table("queues").transact(lambda t: call(t, job=job))


def _run_jobs(site: Site, call: Callable[..., Any]) -> Any:
    site.mail.handler()(lambda job: None)
    return call(flotta.testing)


def _release(method: str, key: str) -> Use:
    return _on(lambda site: site.spaces, lambda site, _: getattr(site.spaces, method)("space", key))


_WITH_JOBS = _inside(lambda site: site.mail.consume(), lambda consumer, call: call(consumer, jobs=consumer.take()))

USES: dict[str, Use] = {
    "Table": _on(lambda site: site.rows),
    "Client": _on(lambda site: site.client),
    "Session": _on(lambda site: site.rows.session()),
    "Snapshot": _inside(lambda site: site.client.snapshot("rows", "default")),
    "Index.sum": _on(lambda site: site.rows.index("size")),
    "TransactionIndex.sum": lambda site, call: site.rows.transact(lambda t: call(t.index("size"))),
    "Index": _on(lambda site: site.rows.index("name")),
    "Scan": _on(lambda site: site.rows.scan()),
    "Conditional": _on(lambda site: site.rows.conditional(), lambda _, steps: steps.get("none").commit()),
    "Conditional.commit": _on(lambda site: site.rows.conditional().get("mark1")),
    "Transaction": lambda site, call: site.rows.transact(call),
    "Transaction.ack": _acknowledge,
    "TransactionIndex": lambda site, call: site.rows.transact(lambda t: call(t.index("name"))),
    "Queue": _on(lambda site: site.mail),
    "Consumer": _inside(lambda site: site.mail.consume()),
    **dict.fromkeys(("Consumer.ack", "Consumer.bury", "Consumer.release", "Consumer.retry"), _WITH_JOBS),
    "Job": _inside(lambda site: site.mail.consume(), lambda consumer, call: call(consumer.take()[0])),
    "Watch": _inside(lambda site: site.rows.watch("mark2", present=True)),
    "Live": _inside(lambda site: site.rows.live()),
    "Change": _on(lambda _: flotta.Change(revision=1, time_ms=1, rows=[], cleared=[])),
    "hooks": _on(lambda _: flotta.hooks),
    "hooks.remove": lambda _, call: call(flotta.hooks, function=flotta.hooks.on_start(_do_nothing)),
    "testing": _run_jobs,
    "primatomic.Client": _on(lambda site: site.spaces),
    "primatomic.Client.acquire_lock": _release("release_lock", "lock"),
    "primatomic.Client.acquire_rw_lock": _release("release_rw_lock", "rw"),
    "primatomic.HeldLock": _inside(lambda site: site.spaces.lock("space", "held")),
    "new Client": _on(lambda _: flotta, _close),
    "new primatomic.Client": _on(lambda _: primatomic, _close),
    **dict.fromkeys(("Get", "Put", "Delete"), _on(lambda _: flotta, lambda site, request: site.rows.batch([request]))),
    "Call": _on(lambda _: flotta, lambda site, call: site.rows.call_many([call], return_errors=True)),
    "AnyOf": _on(lambda _: flotta, lambda site, values: list(site.rows.index("name").scan(values))),
    "key": _on(lambda _: flotta, lambda site, prefix: list(site.rows.scan(prefix))),
    **dict.fromkeys(("IndexField", "Schedule", "TlsFiles", "split_key", "split_url"), _on(lambda _: flotta)),
}
"""By the name of the call, or else of its class or module."""

COMMANDS = f"""
    0 | --- nodes
    0 | put key=mark2 value=x table=rows
    0 | get key=mark2 table=rows
    0 | del key=mark2 table=rows
    0 | scan table=rows
    0 | watch prefix=mark2 after=TOKEN count=1 table=rows
    0 | txn source=txn.json table=rows
    0 | queue list
    0 | queue stats name=mail
    0 | queue put name=mail value=x
    0 | queue peek name=mail
    0 | queue dead name=mail
    0 | queue redrive name=mail job_id=DEAD
    0 | queue cancel name=mail job_id=READY
    0 | queue purge name=mail --yes
    0 | queue pause name=mail table=queues
    0 | queue resume name=mail table=queues
    0 | queue limit name=mail running=5 table=queues
    0 | queue move name=mail target_name=other
    0 | queue workers name=mail
    0 | queue schedule queue=mail name=other 'cron={YEARLY}' value=x
    0 | queue schedules queue=mail
    0 | queue unschedule queue=mail name=yearly
    0 | load source=rows.csv key=id tag=name state=state.json table=rows --check
    0 | export table=rows
    0 | rewrite name=builtins:dict table=rows
    3 | table create name=rows
    0 | table list
    0 | table show name=rows
    0 | table set name=rows value_bytes_max=1000
    0 | table replicas name=rows replicas=1
    1 | table drop name=missing --yes
    1 | table undo table=rows before=missing after=absent --dry-run
    0 | index create name=name fields=name:str table=rows
    0 | index list table=rows
    1 | index drop name=missing table=rows
    0 | index scan name=name table=rows
    0 | reshard shards=1 name=rows
    0 | compact shards=shard-0 nodes=node-1
    0 | mirror list
    1 | mirror promote names=missing --yes
    1 | mirror copy name=missing --yes
    1 | mirror rejoin names=missing --yes
    0 | mirror kept
    1 | mirror restore name=missing new_name=other
    ? | status
    4 | ready address=CLOSED
    ? | init shards=1 replicas=1
    ? | cluster
    0 | nodes
    0 | shards node=node-1
    0 | why subject=node-1
    1 | ops number=999
    1 | move shard=shard-0 from_node=node-1 to_node=missing
    1 | transfer shard=shard-0 node=missing
    1 | drain node=missing
    0 | coordinator list
    ? | coordinator change add=other=CLOSED remove=missing
    ? | coordinator cancel
    ? | server list
    ? | server retire name=missing
    ? | upgrade finish
    ? | rebalance
    ? | may-restart name=node-1
    3 | recover shards=shard-0 node=node-1 --dry-run
    1 | backup directory=copy tables=missing
    1 | restore directory=missing tables=rows name=copy
    3 | archive
    1 | check directory=missing
    0 | credential create name=app
    0 | credential list
    0 | credential grant name=app right=read table_name=rows
    0 | credential revoke name=app table_name=rows
    0 | credential rotate name=app
    0 | credential bind name=app identity=urn:app
    1 | credential unbind name=app identity=urn:missing
    1 | credential drop name=missing
    0 | credential log
    0 | console
"""
"""The exit code and the arguments of each command, by their names in its function. `---` stands for the global options.
Commands that would change the cluster permanently name something that is missing. The exit code `?` depends on the
cluster's health or running operations."""
