"""The Rust module `schema`: field numbers, codes, the log's commands and the kinds of requests.

To use a number, write `operation::TTL_MS`. The module has only the numbers that the crate uses, so other changes to
`proto/` cause no Rust build.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from scripts.generate.proto_types import ProtoTypes
from scripts.generate.python_constants import PythonConstants

# Rust module: message or enum. If one piece of code serves several, they must agree on the numbers that it uses.
TYPES = {
    "add_step": "flotta.txn.v1.AddStep flotta.txn.v1.BoundedAddStep",
    "armada_key_value": "mvcc.v1.KeyValue",
    "armada_range": "regatta.v1.RangeResponse",
    "batch_get": "kvdb.gateway.BatchGetRequest",
    "batch_get_outcome": "kvdb.gateway.BatchGetOutcome",
    "batch_get_response": "kvdb.gateway.BatchGetResponse",
    "batch_get_result": "kvdb.gateway.BatchGetResult",
    "batch_request": "flotta.kv.v1.BatchRequest",
    "batch_response": "flotta.kv.v1.BatchResponse",
    "batch_item": "flotta.kv.v1.BatchItem flotta.kv.v1.BatchResult flotta.storage.v1.OperationKind",
    "bounded_add": "flotta.txn.v1.BoundedAddStep",
    "call_done": "flotta.calls.v1.CallDone",
    "call_round": "flotta.calls.v1.CallRound",
    "change": "flotta.watch.v1.Change",
    "change_row": "flotta.watch.v1.Row",
    "code": "kvdb.gateway.Status.Code",
    "commit_response": "flotta.txn.v1.CommitResponse",
    "compare": "flotta.txn.v1.Compare",
    "consistency": "kvdb.gateway.Consistency",
    "cross_request": "flotta.txn.v1.CrossShardRequest",
    "cross_table": "flotta.txn.v1.CrossShardRequest.Table",
    "decide": "flotta.crossshard.v1.Decide",
    "defaulted_step": "flotta.txn.v1.PutStep flotta.txn.v1.AddStep flotta.txn.v1.BoundedAddStep",
    "delete_request": "kvdb.gateway.DeleteRequest",
    "delete_step": "flotta.txn.v1.DeleteStep",
    "durability": "kvdb.gateway.WriteDurability",
    "get_all": "flotta.kv.v2.GetAllRequest",
    "get_request": "kvdb.gateway.GetRequest",
    "get_response": "kvdb.gateway.GetResponse",
    "get_step": "flotta.txn.v1.GetStep",
    "guarantee": "flotta.storage.v1.ReadGuarantee kvdb.gateway.ServedGuarantee",
    "job_grant": "flotta.takeentry.v1.JobGrant",
    "key_request": "kvdb.gateway.GetRequest kvdb.gateway.PutRequest kvdb.gateway.DeleteRequest",
    "key_response": "kvdb.gateway.GetResponse kvdb.gateway.PutResponse kvdb.gateway.DeleteResponse",
    "key_value": "kvdb.gateway.KeyValue",
    "kind": "flotta.storage.v1.OperationKind",
    "marker_move": "flotta.takeentry.v1.MarkerMove",
    "operation": "flotta.storage.v1.Operation",
    "operation_frame": "flotta.storage.v1.OperationFrame",
    "part_request": "flotta.crossshard.v1.Prepare flotta.crossshard.v1.Decide",
    "piped_header": "flotta.pipeline.v1.Header",
    "piped_replies": "flotta.pipeline.v1.ReplyFrame",
    "piped_reply": "flotta.pipeline.v1.Reply",
    "piped_request": "flotta.pipeline.v1.Request",
    "piped_requests": "flotta.pipeline.v1.RequestFrame",
    "prepare": "flotta.crossshard.v1.Prepare",
    "put_plain": "flotta.txn.v1.PutStep",
    "put_request": "kvdb.gateway.PutRequest",
    "put_step": "flotta.txn.v1.PutStep flotta.txn.v1.PutUnlessStep flotta.txn.v1.RestoreStep",
    "put_unless": "flotta.txn.v1.PutUnlessStep",
    "put_until": "flotta.txn.v1.PutUntilStep",
    "query_range": "flotta.indexes.v1.QueryRange",
    "query_request": "flotta.indexes.v1.QueryRequest",
    "ranged_item": "flotta.txn.v1.Compare flotta.txn.v1.GetStep flotta.txn.v1.DeleteStep",
    "read_barrier": "flotta.storage.v1.ReadBarrier",
    "read_mode": "kvdb.gateway.ReadMode",
    "read_options": "kvdb.gateway.ReadOptions",
    "relation": "flotta.txn.v1.Compare.Relation",
    "reply": "flotta.storage.v1.Reply",
    "reply_frame": "flotta.storage.v1.ReplyFrame",
    "request_context": "kvdb.gateway.RequestContext",
    "restore_step": "flotta.txn.v1.RestoreStep",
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
    "table_get": "flotta.kv.v2.GetRequest",
    "table_scan": "flotta.kv.v2.ScanRequest",
    "take_entry": "flotta.takeentry.v1.TakeEntry",
    "target": "flotta.txn.v1.Compare.Target",
    "touch_step": "flotta.txn.v1.TouchStep",
    "touch_until": "flotta.txn.v1.TouchUntilStep",
    "txn": "flotta.txn.v1.Txn",
    "txn_item": "flotta.txn.v1.Compare flotta.txn.v1.PutStep flotta.txn.v1.PutUnlessStep flotta.txn.v1.DeleteStep",
    "txn_request": "flotta.txn.v1.CommitRequest",
    "verdict": "flotta.crossshard.v1.Verdict",
    "verdict_kind": "flotta.crossshard.v1.Verdict.Kind",
    "write_options": "kvdb.gateway.WriteOptions",
    "write_response": "kvdb.gateway.PutResponse kvdb.gateway.DeleteResponse",
}


class Command(NamedTuple):
    name: str
    version: int
    effects: frozenset[str]  # names of members of `Effect`

    @property
    def full_name(self) -> str:
        return f"{self.name}@{self.version}"


class KindRules(NamedTuple):
    only_reads: bool
    is_write: bool


def read_commands(constants: PythonConstants) -> list[Command]:
    rows = constants.items(constants.definition("flotta_storage.command_registry", "COMMANDS"))
    declarations = map(constants.fields, rows)
    return [Command(*(constants.value(fields[name]) for name in Command._fields)) for fields in declarations]


def read_kinds(types: ProtoTypes, constants: PythonConstants) -> dict[int, KindRules]:
    numbers = types.enums[TYPES["kind"]]
    kinds = {}
    for key, row in constants.entries(constants.definition("flotta_cluster.requests.request_kinds", "KINDS")):
        (name,) = constants.value(key)
        fields = constants.fields(row)
        only_reads = constants.value(fields["right"]) == {"READ"}
        kinds[numbers[name]] = KindRules(only_reads, constants.value(fields["is_write"]))
    return kinds


def numbers_of(types: ProtoTypes, full_name: str) -> dict[str, int]:
    if full_name in types.enums:
        return types.enums[full_name]
    return {field.name.upper(): field.number for field in types.messages[full_name]}


def shared_numbers(types: ProtoTypes, full_names: str) -> dict[str, int]:
    """The numbers on which all these types agree. Code that uses any other does not compile."""
    first, *others = (numbers_of(types, name) for name in full_names.split())
    return {name: number for name, number in first.items() if all(other.get(name) == number for other in others)}


def variant_of(command: Command) -> str:
    """`kv.build_index@1` is `BuildIndex1`."""
    words = command.name.removeprefix("kv.").split("_")
    return "".join(word.capitalize() for word in words) + str(command.version)


def command_lines(commands: list[Command]) -> list[str]:
    """Commands that may change their shard are left out, because Rust treats all unknown ones so."""
    known = [command for command in commands if "CHANGES_SHARD" not in command.effects]
    with_ids = [command for command in known if "RECORDS_IDS" in command.effects]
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
        locks_keys = str("LOCKS_KEYS" in command.effects).lower()
        passes_locks = str("PASSES_LOCKS" in command.effects).lower()
        lines.append(f'        b"{command.full_name}" => ({ids}, {locks_keys}, {passes_locks}),')
    lines += ["        _ => return None,", "    };", "    Some(Effects { ids, locks_keys, passes_locks })", "}"]
    return lines


def kind_lines(kinds: dict[int, KindRules]) -> list[str]:
    lines = [
        "/// See `RequestKind` in `flotta_cluster/requests/request_kinds.py`.",
        "pub struct KindRules {",
        "    /// The permission to read is enough.",
        "    pub only_reads: bool,",
        "    pub is_write: bool,",
        "}",
        "/// An unknown kind is a write.",
        "pub fn rules_of(kind: u64) -> KindRules {",
        "    let (only_reads, is_write) = match kind {",
    ]
    for number, rules in sorted(kinds.items()):
        lines.append(f"        {number} => {str(tuple(rules)).lower()},")
    lines += [
        "        _ => (false, true),",
        "    };",
        "    KindRules { only_reads, is_write }",
        "}",
    ]
    return lines


def text(types: ProtoTypes, constants: PythonConstants, rust: str) -> str:
    """The argument `rust` is the source of the crate."""
    used = set(re.findall(r"\b(\w+)::([A-Z_]+)\b", rust))
    lines = ["// Generated by scripts/generate/native_schema.py.", ""]
    for module, full_names in sorted(TYPES.items()):
        numbers = shared_numbers(types, full_names)
        lines += [f"/// {full_names}", f"pub mod {module} {{"]
        lines += [f"    pub const {name}: u64 = {numbers[name]};" for name in numbers if (module, name) in used]
        lines += ["}"]
    lines += command_lines(read_commands(constants))
    lines += kind_lines(read_kinds(types, constants))
    return "\n".join(lines) + "\n"
