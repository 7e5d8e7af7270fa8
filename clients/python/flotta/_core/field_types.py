"""Finds the type and the default of a field in a table's type.

It reads pydantic's JSON Schema of the stored form, which covers models, dataclasses, TypedDicts and custom serializers.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from pydantic.json_schema import GenerateJsonSchema, JsonSchemaValue

from flotta.errors import InvalidArgumentError

_TYPES = {"string": "str", "integer": "int", "number": "float", "boolean": "bool"}
_FORMATS = {"date": "date", "date-time": "datetime", "uuid": "uuid", "email": "str"}


class _StoredSchema(GenerateJsonSchema):
    def emit_warning(self, kind: Any, detail: str) -> None:
        """Warnings are about values without a JSON form, which cannot be indexed anyway."""

    def handle_invalid_for_json_schema(self, schema: Any, error_info: str) -> JsonSchemaValue:
        return {}

    def decimal_schema(self, schema: Any) -> JsonSchemaValue:
        return {}  # stored as text, which does not sort like the number


def declared_field(core_schema: Any, owner: str, path: str) -> tuple[str, list[Any]]:
    """The field's index type, or "" if it has none, and the JSON values that it has in rows that lack it or one of its
    parents. Raises InvalidArgumentError if there is no such field."""
    root = _StoredSchema(by_alias=False).generate(core_schema, mode="serialization")
    schemas, defaults = [root], list[Any]()
    for name in path.split("."):
        parents = list(_variants(schemas, root))
        schemas = [member for parent in parents if (member := _member(parent, name)) is not None]
        if not schemas:
            known = ", ".join(dict.fromkeys(other for parent in parents for other in _stored(parent)))
            raise InvalidArgumentError(f"{owner} has no field {path!r:.80}" + (known and f"; it stores {known}"))
        defaults = [default.get(name) if isinstance(default, dict) else None for default in defaults]
        defaults += [schema["default"] for schema in schemas if "default" in schema]
    kinds = {_index_type(schema) for schema in _variants(schemas, root)}
    kind = "float" if kinds == {"int", "float"} else kinds.pop() if len(kinds) == 1 else ""
    return kind, [default for at, default in enumerate(defaults) if default not in defaults[:at]]


def _variants(schemas: list[JsonSchemaValue], root: JsonSchemaValue) -> Iterator[JsonSchemaValue]:
    """Resolves references and unions, and omits null."""
    for schema in schemas:
        if "$ref" in schema:
            yield from _variants([root["$defs"][schema["$ref"].rpartition("/")[2]]], root)
        elif members := schema.get("anyOf") or schema.get("oneOf"):
            yield from _variants(members, root)
        elif schema.get("type") != "null":
            yield schema


def _stored(parent: JsonSchemaValue) -> dict[str, JsonSchemaValue]:
    """The declared fields, except computed ones."""
    return {name: schema for name, schema in parent.get("properties", {}).items() if not schema.get("readOnly")}


def _member(parent: JsonSchemaValue, name: str) -> JsonSchemaValue | None:
    is_open = "properties" not in parent and parent.get("type", "object") == "object"
    others = parent.get("additionalProperties", is_open)
    return _stored(parent).get(name, others if isinstance(others, dict) else {} if others else None)


def _index_type(schema: JsonSchemaValue) -> str:
    if "format" in schema:
        return _FORMATS.get(schema["format"].rstrip("12345678"), "")  # such as uuid4
    return _TYPES.get(str(schema.get("type")), "")
