"""A transaction as `flotta txn` reads it: a JSON object with conditions under `if`, and steps under `then` and `else`.

Example, a payment that happens only if the order is still open:
  {"if": [{"key": "order:7", "value": "open"}], "then": [{"put": "order:7", "value": "paid"}, {"add": "paid"}]}
"""

from __future__ import annotations

import codecs
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import BinaryIO, Final

from flotta_cluster.ranges import after_prefix
from flotta_cluster.times import parse_time
from flotta_cluster.values import NUMBER_MAX
from flotta_proto.flotta import txn_pb2 as pb

from flotta._core.arguments import EXPIRY_TIMES_MS
from flotta._core.expiry import Expiry, expire_at_ms
from flotta.bulk.fields import BadInput, bytes_of
from flotta.bulk.json_text import parsed, syntax_hint
from flotta.bulk.splitting import BLOCK_CHARS, Unquoted, escaped_size
from flotta.bulk.text_lines import encoding_of
from flotta.errors import InvalidArgumentError

BYTES_MAX: Final = 40 << 20  # enough for 17 MiB of values with every byte escaped, and indentation
UNQUOTED_CHARS_MAX: Final = 1 << 20  # without white space; a step needs up to 35
PARTS: Final = {"if": "compares", "then": "success", "else": "failure"}
"""The parts of a file, and their names in the cluster's messages."""
_EXPIRY_FIELDS: Final = ("ttl_ms", "expire_at", "keep_expiry")
_STEPS: Final = {
    "get": ("prefix", "everything", "limit"),
    "put": _EXPIRY_FIELDS,
    "delete": ("prefix", "everything"),
    "add": ("number", "min", "max"),
    "touch": ("ttl_ms", "expire_at"),
    "persist": (),
}
_RELATIONS: Final = {name.lower(): number for name, number in pb.Compare.Relation.items()}

Fields = Mapping[str, object]


def read_txn_text(file: BinaryIO) -> str:
    """The text of a file. BadInput as soon as it exceeds a limit, because parsing takes many times its size."""
    block = file.read(BLOCK_CHARS)
    encoding = encoding_of(block)
    decoder = codecs.getincrementaldecoder(encoding)("replace")  # only to measure
    unquoted = Unquoted(has_escapes=True)
    data = bytearray()
    size = 0
    unquoted_chars = 0
    while block:
        data += block
        text = decoder.decode(block)
        size += escaped_size(text.encode())
        if size > BYTES_MAX:
            raise BadInput(f"it has more than {BYTES_MAX} bytes, the limit")
        unquoted_chars += sum(len("".join(part.split())) for part in unquoted.blocks(text))
        if unquoted_chars > UNQUOTED_CHARS_MAX:
            raise BadInput(f"it has more than {UNQUOTED_CHARS_MAX} characters outside strings, the limit")
        block = file.read(BLOCK_CHARS)
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        name = encoding.removesuffix("-sig").upper()
        raise BadInput(f"it is not valid {name} at byte {error.start}: save the file as UTF-8") from error


def txn_of(text: str) -> pb.Txn:
    """The transaction in a text. BadInput if the text has another form. The cluster checks sizes and limits."""
    try:
        given = parsed(text)
    except (ValueError, RecursionError) as error:
        hint = syntax_hint(error) if isinstance(error, json.JSONDecodeError) else ""
        raise BadInput(f"it is not JSON: {error}{hint}") from error
    if not isinstance(given, dict):
        raise BadInput("it is not a JSON object with if, then and else")
    for name in given:
        if name not in PARTS:
            raise BadInput(f"unknown field {name[:40]!r}; the valid fields are {', '.join(PARTS)}")
    txn = pb.Txn(
        compares=[_compare(fields, where) for where, fields in _objects(given, "if")],
        success=[_step(fields, where) for where, fields in _objects(given, "then")],
        failure=[_step(fields, where) for where, fields in _objects(given, "else")],
    )
    if not txn.ByteSize():
        raise BadInput("it has neither conditions nor steps")
    return txn


def with_file_field_names(message: str) -> str:
    """An error of the cluster, with the file's names of its parts."""
    for ours, theirs in PARTS.items():
        message = message.replace(f"txn.{theirs}[", f"{ours}[")
    return message


def _objects(given: Fields, part: str) -> Iterator[tuple[str, Fields]]:
    """The objects in a part, each with its place for error messages."""
    objects = given.get(part, [])
    if not isinstance(objects, list):
        raise BadInput(f"{part} is not a list; wrap it in [ and ]")
    for place, fields in enumerate(objects):
        if not isinstance(fields, dict):
            raise BadInput(f"{part}[{place}] is not a JSON object")
        yield f"{part}[{place}]", fields


def _compare(fields: Fields, where: str) -> pb.Compare:
    _check_names(fields, ("key", "value"), ("exists", "version", "relation"), where)
    compare = pb.Compare(key=bytes_of(fields, "key", where))
    conditions = [name for name in ("exists", "version", "value") if name in fields or f"{name}_base64" in fields]
    if len(conditions) != 1:
        raise BadInput(
            f"{where} must have one of exists, version and value; it has {' and '.join(conditions) or 'none'}"
        )
    if conditions == ["exists"]:
        if "relation" in fields:
            raise BadInput(f"{where}: relation applies only to version and value; set exists to true or false")
        compare.relation = pb.Compare.EQUAL if _flag(fields, "exists", where) else pb.Compare.NOT_EQUAL
        return compare
    if conditions == ["version"]:
        compare.target = pb.Compare.VERSION
        compare.version = _number(fields, "version", where)
    else:
        compare.target = pb.Compare.VALUE
        compare.value = bytes_of(fields, "value", where)
    relation = fields.get("relation", "equal")
    if not isinstance(relation, str) or relation not in _RELATIONS:
        raise BadInput(f"{where}: relation is {str(relation)[:40]!r}; it must be one of {', '.join(_RELATIONS)}")
    compare.relation = pb.Compare.Relation.ValueType(_RELATIONS[relation])
    return compare


def _step(fields: Fields, where: str) -> pb.Step:
    kinds = [kind for kind in _STEPS if kind in fields or f"{kind}_base64" in fields]
    if len(kinds) != 1:
        raise BadInput(f"{where} must have one of {', '.join(_STEPS)}; it has {' and '.join(kinds) or 'none'}")
    kind = kinds[0]
    _check_names(fields, (kind, "value") if kind == "put" else (kind,), _STEPS[kind], where)
    key = bytes_of(fields, kind, where)
    if kind == "put":
        return _expiry(fields, where, "Omit it for the table's default").put_step(key, bytes_of(fields, "value", where))
    if kind == "add":
        return _add_step(fields, key, where)
    if kind == "touch":
        return _expiry(fields, where, 'To remove a TTL, write {"persist": KEY}', is_required=True).touch_step(key)
    if kind == "persist":
        return pb.Step(touch=pb.TouchStep(key=key))
    end = _range_end(fields, key, where)
    if kind == "delete":
        return pb.Step(delete=pb.DeleteStep(key=key, range_end=end))
    limit = _number(fields, "limit", where, low=1, high=(1 << 32) - 1) if "limit" in fields else 0
    return pb.Step(get=pb.GetStep(key=key, range_end=end, limit=limit))


def _add_step(fields: Fields, key: bytes, where: str) -> pb.Step:
    number = _number(fields, "number", where, 1, low=-NUMBER_MAX - 1)
    bounds = {name: _number(fields, name, where, low=-NUMBER_MAX) for name in ("min", "max") if name in fields}
    if bounds:
        step = pb.BoundedAddStep(key=key, number=number, default_ttl=True, min=bounds.get("min"), max=bounds.get("max"))
        return pb.Step(bounded_add=step)
    return pb.Step(add=pb.AddStep(key=key, number=number, default_ttl=True))


def _expiry(fields: Fields, where: str, advice_for_zero: str, *, is_required: bool = False) -> Expiry:
    if len(given := [name for name in _EXPIRY_FIELDS if name in fields]) > 1:
        raise BadInput(f"{where}: {' and '.join(given)} are mutually exclusive")
    if "expire_at" in fields:
        return Expiry(at_ms=_expire_at_ms(fields["expire_at"], where))
    if "ttl_ms" in fields or is_required:
        return Expiry(_ttl_ms(fields, where, advice_for_zero))
    return Expiry(keeps=_flag(fields, "keep_expiry", where), is_default=True)


def _expire_at_ms(given: object, where: str) -> int:
    try:
        return expire_at_ms(parse_time(given) if isinstance(given, str) else given)
    except InvalidArgumentError as error:
        raise BadInput(f"{where}: {error}") from error
    except ValueError as error:
        raise BadInput(f"{where}: expire_at is {_described(given)}; write ISO 8601 with a time zone") from error


def _ttl_ms(fields: Fields, where: str, advice_for_zero: str) -> int:
    ttl_ms = _number(fields, "ttl_ms", where)
    if not ttl_ms:
        raise BadInput(f"{where}: ttl_ms is 0; it must be more than 0. {advice_for_zero}")
    if ttl_ms in EXPIRY_TIMES_MS:
        raise BadInput(f"{where}: ttl_ms is {ttl_ms}, which is a point in time; it must be the time from now")
    return ttl_ms


def _range_end(fields: Fields, key: bytes, where: str) -> bytes | None:
    """None if the step is for one key."""
    is_everything = _flag(fields, "everything", where)
    if not _flag(fields, "prefix", where):
        return None
    if not key and not is_everything:
        raise BadInput(f'{where} has an empty prefix, which selects all rows; if you mean that, add "everything": true')
    return after_prefix(key)


def _check_names(fields: Fields, of_bytes: Sequence[str], others: Sequence[str], where: str) -> None:
    """Fields in `of_bytes` may also be given in base64."""
    valid = ", ".join((*of_bytes, *others))
    for name in fields:
        if name.removesuffix("_base64") not in of_bytes and name not in others:
            raise BadInput(f"{where}: unknown field {name[:40]!r}; the valid fields are {valid}")


def _flag(fields: Fields, name: str, where: str) -> bool:
    given = fields.get(name, False)
    if not isinstance(given, bool):
        raise BadInput(f"{where}: {name} is {_described(given)}; it must be true or false{_unquoted(given)}")
    return given


def _number(
    fields: Fields, name: str, where: str, otherwise: int | None = None, low: int = 0, high: int = NUMBER_MAX
) -> int:
    given = fields.get(name, otherwise)
    if isinstance(given, bool) or not isinstance(given, int) or not low <= given <= high:
        shown = _described(given) if name in fields else "missing"
        raise BadInput(f"{where}: {name} is {shown}; it must be a whole number from {low} to {high}{_unquoted(given)}")
    return given


def _described(given: object) -> str:
    """A value as JSON spells it, so that 5 and "5" can be distinguished."""
    if isinstance(given, list | dict):
        return "a list" if isinstance(given, list) else "an object"
    return f"the string {json.dumps(given[:40])}" if isinstance(given, str) else json.dumps(given)[:40]


def _unquoted(given: object) -> str:
    return ", without quotes" if isinstance(given, str) else ""
