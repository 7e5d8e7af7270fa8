#!/usr/bin/env python3
"""Writes `native/src/schema.rs`: the field numbers and codes of `proto/`, shared limits, and the log's commands.

The file is committed, so that the crate builds without the rest of the repository. It has only the fields that the
crate uses, so other changes to `proto/` cause no Rust build. To use a field, write `operation::TTL_MS` and run this.
"""

from __future__ import annotations

import pkgutil
import re
from importlib import import_module
from pathlib import Path

from flotta_proto import POOL
from flotta_storage.command_registry import COMMANDS
from flotta_storage.core.log_commands import Effect, LogCommand

SCHEMA = Path(__file__).resolve().parent.parent / "native/src/schema.rs"

# Rust module: message or enum. If one piece of code serves several, they must agree on the numbers that it uses.
TYPES = {
    "armada_key_value": "mvcc.v1.KeyValue",
    "armada_range": "regatta.v1.RangeResponse",
    "attempt": "flotta.crossshard.v1.Attempt",
    "batch_request": "flotta.kv.v1.BatchRequest",
    "batch_response": "flotta.kv.v1.BatchResponse",
    "batch_item": "flotta.kv.v1.BatchItem flotta.kv.v1.BatchResult flotta.storage.v1.OperationKind",
    "call_done": "flotta.calls.v1.CallDone",
    "call_round": "flotta.calls.v1.CallRound",
    "change": "flotta.watch.v1.Change",
    "change_row": "flotta.watch.v1.Row",
    "code": "kvdb.gateway.Status.Code",
    "commit_response": "flotta.txn.v1.CommitResponse",
    "compare": "flotta.txn.v1.Compare",
    "consistency": "kvdb.gateway.Consistency",
    "cross_layout": "flotta.txn.v1.CrossShardResponse.Table",
    "cross_request": "flotta.txn.v1.CrossShardRequest",
    "cross_response": "flotta.txn.v1.CrossShardResponse",
    "cross_table": "flotta.txn.v1.CrossShardRequest.Table",
    "database_round": "flotta.database.v1.Round",
    "decide": "flotta.crossshard.v1.Decide",
    "decision": "flotta.crossshard.v1.Decision",
    "delete_request": "kvdb.gateway.DeleteRequest",
    "durability": "kvdb.gateway.WriteDurability",
    "finish": "flotta.crossshard.v1.Finish",
    "get_request": "kvdb.gateway.GetRequest",
    "get_response": "kvdb.gateway.GetResponse",
    "guarantee": "flotta.storage.v1.ReadGuarantee kvdb.gateway.ServedGuarantee",
    "job_grant": "flotta.takeentry.v1.JobGrant",
    "key_request": "kvdb.gateway.GetRequest kvdb.gateway.PutRequest kvdb.gateway.DeleteRequest",
    "key_response": "kvdb.gateway.GetResponse kvdb.gateway.PutResponse kvdb.gateway.DeleteResponse",
    "key_value": "kvdb.gateway.KeyValue",
    "kind": "flotta.storage.v1.OperationKind",
    "marker_move": "flotta.takeentry.v1.MarkerMove",
    "operation": "flotta.storage.v1.Operation",
    "operation_frame": "flotta.storage.v1.OperationFrame",
    "part": "flotta.crossshard.v1.Part",
    "part_request": "flotta.crossshard.v1.Prepare flotta.crossshard.v1.Decide",
    "piped_header": "flotta.pipeline.v1.Header",
    "piped_replies": "flotta.pipeline.v1.ReplyFrame",
    "piped_reply": "flotta.pipeline.v1.Reply",
    "piped_request": "flotta.pipeline.v1.Request",
    "piped_requests": "flotta.pipeline.v1.RequestFrame",
    "prepare": "flotta.crossshard.v1.Prepare",
    "put_request": "kvdb.gateway.PutRequest",
    "put_step": "flotta.txn.v1.PutStep flotta.txn.v1.PutUnlessStep",
    "put_unless": "flotta.txn.v1.PutUnlessStep",
    "query_request": "flotta.indexes.v1.QueryRequest",
    "read_barrier": "flotta.storage.v1.ReadBarrier",
    "read_mode": "kvdb.gateway.ReadMode",
    "read_options": "kvdb.gateway.ReadOptions",
    "relation": "flotta.txn.v1.Compare.Relation",
    "reply": "flotta.storage.v1.Reply",
    "reply_frame": "flotta.storage.v1.ReplyFrame",
    "request_context": "kvdb.gateway.RequestContext",
    "scan_part": "flotta.storage.v1.ScanPart",
    "scan_range": "flotta.storage.v1.ScanRange",
    "scan_request": "flotta.kv.v1.ScanRequest",
    "scan_response": "flotta.kv.v1.ScanResponse",
    "shard_changes": "flotta.storage.v1.ShardChanges",
    "shard_read": "flotta.kv.v1.ShardRead",
    "status": "kvdb.gateway.Status",
    "step": "flotta.txn.v1.Step",
    "step_result": "flotta.txn.v1.StepResult",
    "table_batch": "flotta.kv.v2.BatchRequest",
    "table_scan": "flotta.kv.v2.ScanRequest",
    "take_entry": "flotta.takeentry.v1.TakeEntry",
    "target": "flotta.txn.v1.Compare.Target",
    "txn": "flotta.txn.v1.Txn",
    "txn_item": "flotta.txn.v1.Compare flotta.txn.v1.PutStep flotta.txn.v1.PutUnlessStep flotta.txn.v1.DeleteStep",
    "txn_request": "flotta.txn.v1.CommitRequest",
    "verdict": "flotta.crossshard.v1.Verdict",
    "verdict_kind": "flotta.crossshard.v1.Verdict.Kind",
    "vote": "flotta.crossshard.v1.Vote",
    "write_options": "kvdb.gateway.WriteOptions",
    "write_response": "kvdb.gateway.PutResponse kvdb.gateway.DeleteResponse",
}

# Python module: its constants, with their Rust types.
LIMITS = {
    "flotta_cluster.requests.request_checks": {"NAME_BYTES_MAX": "usize"},
    "flotta_cluster.requests.request_limits": {
        "KEY_BYTES_MAX": "usize",
        "REQUEST_ID_BYTES_MAX": "usize",
        "TTL_MS_MAX": "u64",
    },
    "flotta_cluster.trace_context": {"STATE_CHARS_MAX": "usize"},
    "flotta_gateway.core.scans": {"COUNT_ROWS": "u64", "SHARE_BYTES_MIN": "u64"},
    "flotta_gateway.faces.flotta.scans": {"PAGE_BYTES_DEFAULT": "u64", "ROWS_DEFAULT": "u64"},
    "flotta_replica.dedup": {"FINGERPRINT_BYTES": "usize", "SWEPT_PER_RECORD": "usize"},
    "flotta_storage.core.dedup": {"SKEW_MS": "u64", "WINDOW_MS": "u64"},
    "flotta_storage.core.ledger": {"ATTEMPT_ID_BYTES": "usize"},
    "flotta_storage.core.timed_ids": {"PROMPT_MS": "u64"},
    "flotta_storage.cross_shard.part_commands": {"PARTS_BYTES_MAX": "u64", "PARTS_MAX": "usize"},
    "flotta_storage.scans.merged_scans": {"MERGED_SHARDS_MAX": "usize"},
}


def load_protos() -> None:
    for package in ("flotta_proto.flotta", "flotta_proto.kvdb", "flotta_proto.regatta"):
        for module in pkgutil.iter_modules(import_module(package).__path__):
            if module.name.endswith("_pb2"):
                import_module(f"{package}.{module.name}")


def numbers_of(full_name: str) -> dict[str, int]:
    try:
        return {field.name.upper(): field.number for field in POOL.FindMessageTypeByName(full_name).fields}
    except KeyError:
        return {value.name: value.number for value in POOL.FindEnumTypeByName(full_name).values}


def shared_numbers(full_names: str) -> dict[str, int]:
    """The numbers on which all these types agree. Code that uses any other does not compile."""
    first, *others = map(numbers_of, full_names.split())
    return {name: number for name, number in first.items() if all(other.get(name) == number for other in others)}


def variant_of(command: LogCommand) -> str:
    """`kv.build_index@1` is `BuildIndex1`."""
    words = command.name.removeprefix("kv.").split("_")
    return "".join(word.capitalize() for word in words) + str(command.version)


def command_lines() -> list[str]:
    """Commands that may change their shard are left out, because Rust treats all unknown ones so."""
    known = [command for command in COMMANDS if Effect.CHANGES_SHARD not in command.effects]
    with_ids = [command for command in known if Effect.RECORDS_IDS in command.effects]
    lines = ["/// The commands that record request ids.", "pub enum IdCommand {"]
    lines += [f"    {variant_of(command)}," for command in with_ids]
    lines += [
        "}",
        "/// See `Effect` in `flotta_storage/core/log_commands.py`.",
        "pub struct Effects {",
        "    pub ids: Option<IdCommand>,",
        "    pub locks_keys: bool,",
        "    pub passes_locks: bool,",
        "}",
        "/// `None`: the command may change anything of its shard.",
        "pub fn effects_of(name: &[u8]) -> Option<Effects> {",
        "    let (ids, locks_keys, passes_locks) = match name {",
    ]
    for command in known:
        ids = f"Some(IdCommand::{variant_of(command)})" if command in with_ids else "None"
        locks_keys = str(Effect.LOCKS_KEYS in command.effects).lower()
        passes_locks = str(Effect.PASSES_LOCKS in command.effects).lower()
        lines.append(f'        b"{command.full_name}" => ({ids}, {locks_keys}, {passes_locks}),')
    lines += ["        _ => return None,", "    };", "    Some(Effects { ids, locks_keys, passes_locks })", "}"]
    return lines


def text() -> str:
    """The file as it should be."""
    load_protos()
    source = "".join(path.read_text("utf-8") for path in SCHEMA.parent.rglob("*.rs") if path != SCHEMA)
    used = set(re.findall(r"\b(\w+)::([A-Z_]+)\b", source))
    lines = [
        "//! Limits, field numbers, codes and commands. Generated by `scripts/gen_native_schema.py`; do not edit.",
        "",
    ]
    for module, constants in LIMITS.items():
        values = vars(import_module(module))
        lines += [f"pub const {name}: {kind} = {values[name]:_};" for name, kind in constants.items()]
    for module, full_names in sorted(TYPES.items()):
        numbers = shared_numbers(full_names)
        lines += [f"/// {full_names}", f"pub mod {module} {{"]
        lines += [f"    pub const {name}: u64 = {numbers[name]};" for name in numbers if (module, name) in used]
        lines += ["}"]
    lines += command_lines()
    return "\n".join(lines) + "\n"


def main() -> None:
    current = text()
    if SCHEMA.read_text("utf-8") != current:  # cargo rebuilds after any write
        SCHEMA.write_text(current, "utf-8")
        print(f"{SCHEMA.name} written")


if __name__ == "__main__":
    main()
