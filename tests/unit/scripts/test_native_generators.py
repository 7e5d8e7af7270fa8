"""The generators of Rust code read sources without protoc or imports, and find what those find."""

import pkgutil
import re
import shutil
from importlib import import_module

import flotta_proto
import pytest
from flotta_cluster.permissions import Right
from flotta_cluster.requests.request_kinds import KINDS
from flotta_storage.command_registry import COMMANDS
from flotta_storage.core.log_commands import Effect
from google.protobuf.descriptor_pb2 import FieldDescriptorProto

import version
from scripts.generate import native, native_limits, native_schema
from scripts.generate.proto_types import ProtoTypes
from scripts.generate.python_constants import PythonConstants


@pytest.fixture(scope="module")
def types():
    types = ProtoTypes()
    for path in (native.ROOT / "proto").rglob("*.proto"):
        types.read(path)
    return types


@pytest.fixture(scope="module")
def constants():
    return PythonConstants(native.ROOT)


def compiled_types(scope, nested="message_types_by_name"):
    """The descriptors of all messages and enums in a file or message."""
    yield from scope.enum_types_by_name.values()
    for message in getattr(scope, nested).values():
        if not message.GetOptions().map_entry:
            yield message
            yield from compiled_types(message, "nested_types_by_name")


def compiled_type_name(field):
    if named := field.message_type or field.enum_type:
        return named.full_name
    return FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()


def test_messages_and_enums_are_those_of_protoc(types):
    names = [module.name for module in pkgutil.walk_packages(flotta_proto.__path__, "flotta_proto.")]
    files = [import_module(name).DESCRIPTOR for name in names if name.endswith("_pb2")]
    compiled = {descriptor.full_name: descriptor for file in files for descriptor in compiled_types(file)}
    assert {*types.messages, *types.enums} == compiled.keys()
    for name, values in types.enums.items():
        assert values == {value.name: value.number for value in compiled[name].values}
    for name, fields in types.messages.items():
        for field, expected in zip(fields, compiled[name].fields, strict=True):
            assert (field.name, field.number) == (expected.name, expected.number)
            assert field.is_repeated == expected.is_repeated
            assert field.is_in_oneof == (expected.containing_oneof is not None)
            if not field.type_name.startswith("map<"):
                assert types.type_of(field) == compiled_type_name(expected)


def test_limits_are_the_imported_ones(constants):
    lines = native_limits.text(constants).splitlines()
    for module, limits in native_limits.LIMITS.items():
        for name, kind in limits.items():
            assert f"pub const {name}: {kind} = {getattr(import_module(module), name):_};" in lines


def test_commands_are_the_imported_ones(constants):
    read = [
        (command.full_name, [Effect[name] for name in command.effects - {"NONE"}])
        for command in native_schema.read_commands(constants)
    ]
    assert [(name, set(effects)) for name, effects in read] == [(row.full_name, set(row.effects)) for row in COMMANDS]


def test_kinds_are_the_imported_ones(types, constants):
    expected = {number: (kind.right is Right.READ, kind.is_write) for number, kind in KINDS.items()}
    assert native_schema.read_kinds(types, constants) == expected


def test_schema_omits_numbers_on_which_messages_disagree(types):
    # `options` is field 3 of one, and field 4 of the other.
    shared = native_schema.shared_numbers(types, "kvdb.gateway.GetRequest kvdb.gateway.PutRequest")
    assert shared == {"CTX": 1, "KEY": 2}


def test_unknown_proto_syntax_is_refused(tmp_path):
    (tmp_path / "a.proto").write_text("package a; message A { repeated uint64 ids = 1 [packed = false]; }")
    with pytest.raises(ValueError, match=r"a\.proto: .* cannot read `repeated uint64 ids"):
        ProtoTypes().read(tmp_path / "a.proto")


def test_a_computed_constant_is_refused(tmp_path):
    (tmp_path / "libs/a").mkdir(parents=True)
    (tmp_path / "libs/a/sizes.py").write_text("LIMIT = max(1, 2)")
    constants = PythonConstants(tmp_path)
    with pytest.raises(ValueError, match=r"sizes: Rust needs `max\(1, 2\)`"):
        constants.value(constants.definition("sizes", "LIMIT"))


@pytest.mark.parametrize(
    ("name", "old", "new", "reaches_rust"),
    [
        ("libs/cluster/flotta_cluster/requests/request_limits.py", "KEY_BYTES_MAX: Final = ", r"\g<0>1 + ", True),
        ("libs/cluster/flotta_cluster/requests/request_limits.py", "KEY_BYTES_MAX: Final = ", r"NEW = 1\n\g<0>", False),
        ("proto/flotta/storage.proto", " ttl_ms = ", r"\g<0>9", True),
        ("proto/flotta/storage.proto", "message Operation {", r"\g<0> bool unused = 999;", False),
    ],
)
def test_native_version_changes_only_with_what_rust_uses(tmp_path, monkeypatch, name, old, new, reaches_rust):
    """The copy has only the listed inputs, which are all that cargo watches."""
    before = version.native_version()
    for path in {*native.generate().inputs, *version.native_sources()}:
        copy = tmp_path / path.relative_to(native.ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy)
    text, count = re.subn(old, new, (tmp_path / name).read_text("utf-8"))
    assert count
    (tmp_path / name).write_text(text, "utf-8")
    monkeypatch.setattr(version, "ROOT", tmp_path)
    assert (version.native_version() != before) == reaches_rust
