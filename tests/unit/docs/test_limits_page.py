"""docs/reference/limits.md matches the limits in the code."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from flotta_admin.api import guard, json_body
from flotta_cluster.cluster_limits import REPLICATION_FACTOR_MAX, SHARDS_MAX
from flotta_cluster.indexes.definitions import FIELDS_MAX, INDEXES_MAX
from flotta_cluster.indexes.values import INDEXED_BYTES_MAX
from flotta_cluster.requests import request_limits, txn_checks
from flotta_cluster.tables import table_names
from flotta_coordinator.core import access_transitions, checks
from flotta_embedded.database import async_database, epochs, values
from flotta_embedded.database.commands import built_in_commands, command_client, command_txn
from flotta_gateway.dispatch import reply_memory
from flotta_gateway.faces.primatomic import keys as primatomic_keys
from flotta_gateway.faces.primatomic import regions
from flotta_gateway.faces.regatta import checks as armada_checks
from flotta_gateway.faces.regatta import chunks
from flotta_gateway.settings import GatewaySettings
from flotta_storage.calls import functions
from flotta_storage.core import dedup, txn_limits
from flotta_storage.settings import StorageSettings
from flotta_storage.views import view_leases as views

PAGE = Path(__file__).resolve().parents[3] / "docs/reference/limits.md"
HOUR_MS, MINUTE_MS, YEAR_MS = 3_600_000, 60_000, 365.25 * 24 * 3_600_000


def size(count: int) -> str:
    """As people write it."""
    for unit, name in ((1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")):
        if count >= unit:
            return f"{count / unit:g} {name}"
    return f"{count:,} bytes"


def default(settings: type, name: str) -> Any:
    return settings.model_fields[name].default  # type: ignore[attr-defined]


def of_gateway(count: str, total: str, what: str = "") -> str:
    return f"{default(GatewaySettings, count):,}{what}, {size(default(GatewaySettings, total))}"


LIMITS = {
    "key": f"1 to {request_limits.KEY_BYTES_MAX:,} bytes",
    "value": size(request_limits.VALUE_BYTES_MAX),
    "TTL": f"{int(request_limits.TTL_MS_MAX / YEAR_MS)} years",
    "request id, tenant, principal": size(request_limits.REQUEST_ID_BYTES_MAX),
    "lifetime of a [request id](consistency.md#request-ids)": f"{dedup.WINDOW_MS // MINUTE_MS} minutes",
    "request duration": f"{default(GatewaySettings, 'deadline_max_ms') // 1_000} s",
    "batch": of_gateway("batch_items_max", "batch_bytes_max", " items"),
    "scan page": of_gateway("scan_rows_max", "scan_page_bytes_max", " rows"),
    "open requests at a gateway": of_gateway("requests_max", "request_bytes_max"),
    "pending requests from a gateway to one node": of_gateway("node_operations_max", "node_bytes_max"),
    "open requests at a storage node": f"{default(StorageSettings, 'operations_max'):,}, "
    f"{size(default(StorageSettings, 'operation_bytes_max'))}",
    "unread replies per gateway port": f"{size(reply_memory.LARGE_LIMIT_BYTES)} for messages over "
    f"{size(reply_memory.SMALL_BYTES)}, {size(reply_memory.SMALL_LIMIT_BYTES)} for smaller ones",
    "conditions and steps per transaction": f"{txn_checks.STEPS_MAX:,}, "
    f"including at most {txn_checks.RANGES_MAX:,} ranges",
    "keys per atomic `put_many`": f"{txn_checks.STEPS_MAX:,}, or {txn_checks.STEPS_MAX // 2:,} with `if_absent`",
    "data read by its ranges": f"{txn_limits.RANGE_ROWS_MAX:,} rows, {size(txn_limits.READ_BYTES_MAX)}",
    "rows returned by a conditional commit": f"{size(txn_limits.ANSWER_BYTES_MAX)}, "
    f"or {size(txn_limits.KEPT_ANSWER_BYTES_MAX)} if it writes",
    "function run time": f"{default(StorageSettings, 'function_ms') // 1_000} s",
    "data per function call": f"read and write {txn_checks.STEPS_MAX:,} keys, "
    f"write {size(request_limits.MESSAGE_BYTES_MAX)}, "
    f"return {size(functions.ANSWER_BYTES_MAX)}",
    "snapshot lifetime": f"{views.AGE_MS // HOUR_MS} hours, or {views.IDLE_MS // MINUTE_MS} minute without a read",
    "indexes per table": f"{INDEXES_MAX}",
    "fields per index": f"{FIELDS_MAX}",
    "indexed fields of a row": size(INDEXED_BYTES_MAX),
    "storage nodes": f"{checks.NODES_MAX:,}",
    "replicas per shard": f"{REPLICATION_FACTOR_MAX}",
    "shards per table": f"{SHARDS_MAX:,}",
    "shards in total": f"{checks.SHARDS_IN_ALL_MAX:,}",
    "tables": f"{checks.TABLES_MAX:,}",
    "table name": f"{table_names.TABLE_NAME_CHARS_MAX} characters",
    "node id, zone": f"{checks.NODE_ID_CHARS_MAX} characters",
    "machine": f"{checks.MACHINE_CHARS_MAX} characters",
    "credentials": f"{access_transitions.CREDENTIALS_MAX:,}",
    "nodes": f"{built_in_commands.MEMBERS_MAX}, each with a full copy",
    "writes per command": f"{size(command_txn.WRITTEN_BYTES_MAX)}, {command_txn.WRITTEN_ROWS_MAX:,} rows",
    "command arguments": f"{values.ARGUMENTS_BYTES_MAX:,} bytes, encoded; also the rows of one `put_many`",
    "nesting of arguments and results": f"{values.DEPTH_MAX} levels; some versions of msgpack allow more",
    "command result": size(values.RESULT_BYTES_MAX),
    "command run time": f"{async_database.COMMAND_LIMIT_MS // 1_000} s; set by `command_limit_ms`",
    "commands per `command_many`": f"{command_client.MANY_MAX:,}",
    "watch history": (
        f"{built_in_commands.HISTORY_MS_MAX // HOUR_MS} hour, {size(built_in_commands.HISTORY_BYTES_MAX)}, "
        f"{epochs.EPOCHS_MAX} elections"
    ),
    "[Armada and Regatta](armada.md) value": size(armada_checks.ARMADA_VALUE_BYTES_MAX),
    "transaction response": size(chunks.ARMADA_MESSAGE_BYTES_MAX),
    "admin API body": f"{size(guard.BODY_BYTES_MAX)}, JSON nested {json_body.DEPTH_MAX} levels deep",
    "region": size(regions.REGION_BYTES_MAX),
    "keys per `list_keys`": f"{primatomic_keys.KEYS_MAX:,}, {size(primatomic_keys.LIST_BYTES_MAX)}",
}


def test_the_page_has_the_limits_of_the_code() -> None:
    """Each is a row of the page: what it is about, and how much."""
    page = PAGE.read_text("utf-8")
    rows = re.findall(r"^\| (.+) \|$", page.replace("| |", "|  |"), re.MULTILINE)
    cells = [[cell.strip() for cell in re.split(r"(?:^| )\|(?: |$)", row)] for row in rows]
    documented = {row[0]: row[1] for row in cells if len(row) > 1}
    documented |= {f"{row[0]} {row[1]}".strip(): row[2] for row in cells if len(row) > 2}
    assert {limit: documented.get(limit) for limit in LIMITS} == LIMITS


def test_make_limits_accounts_for_every_row() -> None:
    from tests.campaigns.limits import run

    checked = [check.item for check in run.CHECKS.values()]
    assert sorted([*checked, *run.UNTESTED]) == sorted(run.stated_limits())
    assert run.numbers_in("1,000 items, 16.5 MiB") == [1_000, 33 << 19]
