"""The numbers and types of the fields and enum values in proto/, on which stored data and peers of a release rely."""

import importlib
import json
import lzma
from pathlib import Path

from google.protobuf.descriptor_pb2 import FieldDescriptorProto

PROTO = Path(__file__).parents[3] / "proto"
SUFFIX = ".fields.xz"


def current_fields():
    """For each message and enum, the number and the type of each name."""
    fields = {}
    for path in sorted(PROTO.rglob("*.proto")):
        file = importlib.import_module(f"flotta_proto.{path.parent.name}.{path.stem}_pb2").DESCRIPTOR
        fields.update(_fields_in(file.enum_types_by_name, file.message_types_by_name))
    return fields


def _fields_in(enums, messages):
    for enum in enums.values():
        yield enum.full_name, {value.name: [value.number, "value"] for value in enum.values}
    for message in messages.values():
        yield message.full_name, {field.name: [field.number, _type_of(field)] for field in message.fields}
        yield from _fields_in(message.enum_types_by_name, message.nested_types_by_name)


def _type_of(field):
    named = field.message_type or field.enum_type
    name = named.full_name if named else FieldDescriptorProto.Type.Name(field.type)
    return f"repeated {name}" if field.is_repeated else name


def changed_fields(released, current):
    """The fields that have another number or type, or whose number has another name. A field may be deleted."""
    for scope in sorted(released.keys() & current.keys()):
        numbers = {number for number, _ in current[scope].values()}
        for name, (number, kind) in released[scope].items():
            if name not in current[scope]:
                if number in numbers:
                    yield f"{scope}.{name}"
            elif current[scope][name] != [number, kind]:
                yield f"{scope}.{name}"


def write_fields(path):
    path.write_bytes(lzma.compress(json.dumps(current_fields(), sort_keys=True).encode()))


def read_fields(path):
    return json.loads(lzma.decompress(path.read_bytes()))
