#!/usr/bin/env python3
"""Writes the Rust code that follows from `proto/`, the log's commands and the kinds of requests.

- `native/src/messages/generated.rs`: typed views and builders. To use a message or a field, add it to `MESSAGES`.
- `native/src/schema.rs`: field numbers, codes, commands and kinds. To use a number, write `operation::TTL_MS`.

The files are committed, so that the crate builds without the rest of the repository. They have only the fields that the
crate uses, so other changes to `proto/` cause no Rust build.
"""

from __future__ import annotations

import pkgutil
import re
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path

from flotta_cluster.permissions import Right
from flotta_cluster.requests.request_kinds import KINDS
from flotta_proto import POOL
from flotta_storage.command_registry import COMMANDS
from flotta_storage.core.log_commands import Effect, LogCommand
from google.protobuf.descriptor import FieldDescriptor

SCHEMA = Path(__file__).resolve().parent.parent / "native/src/schema.rs"
VIEWS = SCHEMA.parent / "messages/generated.rs"

# Message: the fields that Rust knows. `canonical` accepts exactly these, so its callers must handle each one that you
# add. A nested message that is not listed is plain bytes.
MESSAGES = {
    "flotta.crossshard.v1.Attempt": "id home_group fence map_version",
    "flotta.crossshard.v1.Decide": "attempt key epoch txn request_id fingerprint votes has_conflict queries",
    "flotta.crossshard.v1.Decision": "attempt home votes time_ms",
    "flotta.crossshard.v1.Finish": "attempt_id decision",
    "flotta.crossshard.v1.IndexCompare": "index_id start end digest",
    "flotta.crossshard.v1.Part": "attempt vote locked keys rows",
    "flotta.crossshard.v1.Prepare": "attempt group epoch txn",
    "flotta.crossshard.v1.Verdict": "kind vote decision version fence",
    "flotta.crossshard.v1.Vote": "shard_id group shard_index shard_count revision has_rows",
    "flotta.storage.v1.Reply": "call code value shard_id revision guarantee time_ms",
    "flotta.txn.v1.CommitResponse": "succeeded version",
    "flotta.txn.v1.CrossShardRequest": "tables",
    "flotta.txn.v1.CrossShardRequest.Table": "name txn queries",
    "flotta.txn.v1.CrossShardResponse": "status succeeded tables time_ms",
    "flotta.txn.v1.CrossShardResponse.Table": "table_id shard_count",
    "flotta.txn.v1.IndexRead": "index_id start end tag keys versions index",
    "kvdb.gateway.Status": "code",
}

# Rust module: message or enum. If one piece of code serves several, they must agree on the numbers that it uses.
TYPES = {
    "add_step": "flotta.txn.v1.AddStep",
    "any_of": "flotta.indexes.v1.QueryRequest.AnyOf",
    "armada_key_value": "mvcc.v1.KeyValue",
    "armada_range": "regatta.v1.RangeResponse",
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
    "cross_request": "flotta.txn.v1.CrossShardRequest",
    "cross_table": "flotta.txn.v1.CrossShardRequest.Table",
    "database_round": "flotta.database.v1.Round",
    "decide": "flotta.crossshard.v1.Decide",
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
    "table_get": "flotta.kv.v2.GetRequest",
    "table_scan": "flotta.kv.v2.ScanRequest",
    "take_entry": "flotta.takeentry.v1.TakeEntry",
    "target": "flotta.txn.v1.Compare.Target",
    "touch_step": "flotta.txn.v1.TouchStep",
    "txn": "flotta.txn.v1.Txn",
    "txn_item": "flotta.txn.v1.Compare flotta.txn.v1.PutStep flotta.txn.v1.PutUnlessStep flotta.txn.v1.DeleteStep",
    "txn_request": "flotta.txn.v1.CommitRequest",
    "verdict_kind": "flotta.crossshard.v1.Verdict.Kind",
    "write_options": "kvdb.gateway.WriteOptions",
    "write_response": "kvdb.gateway.PutResponse kvdb.gateway.DeleteResponse",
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


def kind_lines() -> list[str]:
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
    for number, kind in sorted(KINDS.items()):
        rules = str((kind.right is Right.READ, kind.is_write)).lower()
        lines.append(f"        {number} => {rules},")
    lines += [
        "        _ => (false, true),",
        "    };",
        "    KindRules { only_reads, is_write }",
        "}",
    ]
    return lines


def schema_text() -> str:
    source = "".join(path.read_text("utf-8") for path in SCHEMA.parent.rglob("*.rs") if path != SCHEMA)
    used = set(re.findall(r"\b(\w+)::([A-Z_]+)\b", source))
    lines = [
        "//! Field numbers, codes and commands. Generated by `scripts/gen_native_schema.py`; do not edit.",
        "",
    ]
    for module, full_names in sorted(TYPES.items()):
        numbers = shared_numbers(full_names)
        lines += [f"/// {full_names}", f"pub mod {module} {{"]
        lines += [f"    pub const {name}: u64 = {numbers[name]};" for name in numbers if (module, name) in used]
        lines += ["}"]
    lines += command_lines()
    lines += kind_lines()
    return "\n".join(lines) + "\n"


VIEWS_HEAD = """\
//! Views and builders of messages. Generated by `scripts/gen_native_schema.py`; do not edit.

use super::{is_canonical, put_present, Count, Type, FIELD_HEAD_BYTES};
use crate::proto::{bytes_in, bytes_of, number_in, pack, put_bytes, put_number, unpack};
"""

MESSAGE_TEMPLATE = """
/// A view of a `{full_name}`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct {name}<'a>(pub &'a [u8]);

impl<'a> {name}<'a> {{
    pub fn canonical(bytes: &'a [u8]) -> Option<Self> {{
        is_canonical(bytes, {name}::field_type).then_some(Self(bytes))
    }}
    pub fn is_empty(self) -> bool {{ self.0.is_empty() }}
    pub fn to_buf(self) -> {name}Buf {{ {name}Buf(self.0.to_vec()) }}
    {accessors}

    fn field_type(number: u64) -> Option<(Count, Type)> {{
        match number {{
            {types}
            _ => None,
        }}
    }}
}}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct {name}Buf(pub Vec<u8>);

impl {name}Buf {{
    pub fn view(&self) -> {name}<'_> {{ {name}(&self.0) }}
}}

#[derive(Default)]
pub struct {name}Builder{lifetime} {{
    {members}
}}

impl {name}Builder{elided_lifetime} {{
    #[inline]
    pub fn build(&self) -> {name}Buf {{
        let capacity = {capacity};
        let mut out = Vec::with_capacity(capacity);
        {writes}
        {name}Buf(out)
    }}
}}
"""

NUMBER_BITS = {FieldDescriptor.TYPE_ENUM: 31, FieldDescriptor.TYPE_UINT32: 32, FieldDescriptor.TYPE_UINT64: 64}
BYTES_TYPES = {
    FieldDescriptor.TYPE_BYTES: "Bytes",
    FieldDescriptor.TYPE_MESSAGE: "Bytes",
    FieldDescriptor.TYPE_STRING: "Text",
}


@dataclass(frozen=True)
class FieldCode:
    """The Rust fragments of one field."""

    wire_type: str
    view_type: str
    read: str
    builder_type: str
    write: str
    capacity: str = "FIELD_HEAD_BYTES"


def rust_name(full_name: str) -> str:
    """`flotta.txn.v1.CrossShardRequest.Table` is `CrossShardRequestTable`."""
    return "".join(word for word in full_name.split(".") if word[0].isupper())


def nested_field_code(field: FieldDescriptor, view: str) -> FieldCode:
    wire_type = f"Message({view}::field_type)"
    put_item = f"put_present(&mut out, {field.number}, item.0);"
    capacity = f"self.{field.name}.iter().map(|item| FIELD_HEAD_BYTES + item.0.len()).sum::<usize>()"
    if field.is_repeated:
        read = f"bytes_of(self.0, {field.number}).map({view})"
        write = f"for item in self.{field.name} {{ {put_item} }}"
        return FieldCode(wire_type, f"impl Iterator<Item = {view}<'a>>", read, f"&'a [{view}<'a>]", write, capacity)
    read = f"{view}(bytes_in(self.0, {field.number}))"
    write = f"if let Some(item) = self.{field.name} {{ {put_item} }}"
    return FieldCode(wire_type, f"{view}<'a>", read, f"Option<{view}<'a>>", write, capacity)


def bytes_field_code(field: FieldDescriptor) -> FieldCode:
    wire_type = BYTES_TYPES[field.type]
    if field.is_repeated:
        read = f"bytes_of(self.0, {field.number})"
        write = f"for item in self.{field.name} {{ put_present(&mut out, {field.number}, item); }}"
        capacity = f"self.{field.name}.iter().map(|item| FIELD_HEAD_BYTES + item.len()).sum::<usize>()"
        return FieldCode(wire_type, "impl Iterator<Item = &'a [u8]>", read, "&'a [&'a [u8]]", write, capacity)
    read = f"bytes_in(self.0, {field.number})"
    write = f"put_bytes(&mut out, {field.number}, self.{field.name});"
    return FieldCode(wire_type, "&'a [u8]", read, "&'a [u8]", write, f"FIELD_HEAD_BYTES + self.{field.name}.len()")


def packed_field_code(field: FieldDescriptor) -> FieldCode:
    if field.type != FieldDescriptor.TYPE_UINT64:
        raise ValueError(f"{field.full_name}: repeated numbers must be uint64")
    read = f"bytes_of(self.0, {field.number}).flat_map(unpack)"
    write = f"put_bytes(&mut out, {field.number}, &pack(self.{field.name}.iter().copied()));"
    return FieldCode("Packed", "impl Iterator<Item = u64> + 'a", read, "&'a [u64]", write)


def field_code(field: FieldDescriptor) -> FieldCode:
    if field.containing_oneof is not None:
        raise ValueError(f"{field.full_name}: optional fields and oneofs are not supported")
    if field.message_type is not None and field.message_type.full_name in MESSAGES:
        return nested_field_code(field, rust_name(field.message_type.full_name))
    if field.type in BYTES_TYPES:
        return bytes_field_code(field)
    if field.is_repeated:
        return packed_field_code(field)
    read = f"number_in(self.0, {field.number})"
    if field.type == FieldDescriptor.TYPE_BOOL:
        write = f"put_number(&mut out, {field.number}, self.{field.name}.into());"
        return FieldCode("Bits(1)", "bool", f"{read} != 0", "bool", write)
    if field.type not in NUMBER_BITS:
        raise ValueError(f"{field.full_name}: only unsigned varints are supported")
    write = f"put_number(&mut out, {field.number}, self.{field.name});"
    return FieldCode(f"Bits({NUMBER_BITS[field.type]})", "u64", read, "u64", write)


def message_text(full_name: str) -> str:
    by_name = POOL.FindMessageTypeByName(full_name).fields_by_name
    fields = sorted((by_name[name] for name in MESSAGES[full_name].split()), key=lambda field: field.number)
    codes = [field_code(field) for field in fields]
    accessors = []
    types = []
    members = []
    for field, code in zip(fields, codes, strict=True):
        count = "Many" if field.is_repeated and not field.is_packed else "One"
        accessors.append(f"pub fn {field.name}(self) -> {code.view_type} {{ {code.read} }}")
        types.append(f"{field.number} => Some((Count::{count}, Type::{code.wire_type})),")
        members.append(f"pub {field.name}: {code.builder_type},")
    borrows = any(field.type in BYTES_TYPES or field.is_repeated for field in fields)
    return MESSAGE_TEMPLATE.format(
        full_name=full_name,
        name=rust_name(full_name),
        lifetime="<'a>" if borrows else "",
        elided_lifetime="<'_>" if borrows else "",
        accessors="\n    ".join(accessors),
        types="\n            ".join(types),
        members="\n    ".join(members),
        capacity="\n            + ".join(code.capacity for code in codes),
        writes="\n        ".join(code.write for code in codes),
    )


def files() -> dict[Path, str]:
    """The files as they should be."""
    load_protos()
    return {SCHEMA: schema_text(), VIEWS: VIEWS_HEAD + "".join(map(message_text, MESSAGES))}


def main() -> None:
    for path, text in files().items():
        if path.read_text("utf-8") != text:  # cargo rebuilds after any write
            path.write_text(text, "utf-8")
            print(f"{path.name} written")


if __name__ == "__main__":
    main()
