"""A row that a typed table reads is indexed under its decoded values, or the call is refused."""

import enum
import json
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID

import pydantic
import pytest
from flotta import AlreadyExistsError, DecodeError, IndexField, InvalidArgumentError
from flotta._core.indexes.class_fields import review_class
from flotta._core.indexes.index_fields import WantedIndex, public_field
from flotta._core.indexes.index_queries import query_of
from flotta._core.indexes.invalid_rows import invalid_reason, refuse_missed_rows
from flotta._core.indexes.misplaced_rows import misplaced_field
from flotta._core.indexes.stored_fields import parse_row, stored_member, stored_parts
from flotta._core.values import Values
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.definitions import SECOND_EXTRACTION, part_for
from flotta_cluster.indexes.queries import range_of, set_prefix
from flotta_cluster.indexes.values import NULL, TYPE_NAMES, encode_field_part
from flotta_native import IndexEncoder
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from flotta_storage.core.rows import encode_row
from hypothesis import event, example, given, settings
from hypothesis import strategies as st

KEY = b"k"
INVALID = b"!"
NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:`json_encoders` is deprecated")]


class Plan(enum.Enum):
    FREE = "free"
    PAID = "paid"


def define(fields, values=None, extraction=SECOND_EXTRACTION):
    index = WantedIndex("i", fields, False, None, values).definition()
    index.extraction = extraction
    return index


def native_parts(index, data):
    """The positions of the row, without its key."""
    fields = [(field.path, field.type, field.default_part) for field in index.fields]
    list_at = next((at for at, field in enumerate(index.fields) if field.is_list), None)
    encoder = IndexEncoder.second(b"", fields, False, list_at, False)
    entries = encoder.entries([(b"d" + KEY, encode_row(1, 1, 1, 0, data))])
    return {entry.removesuffix(KEY) for entry in entries}


def is_invalid(index, data):
    return bool(invalid_reason(index, KeyValue(key=KEY, value=data)))


def review(index, values):
    return review_class(values.json, values.name, index)


NUMBER_TEXTS = st.from_regex(r"-?(0|[1-9][0-9]{0,27})(\.[05]{1,3})?([eE][-+]?[0-9]{1,4})?", fullmatch=True)
TIME_TEXTS = st.from_regex(
    r"(0001|2024|9999)-(01|02|12)-(01|29|31)([Tt _](00|23|24):(00|59|60)(:(00|60)([.,][01]{0,8})?)?"
    r" ?([Zz]|[-+](00|02|24)(:?(30|60)){0,2})?)?",
    fullmatch=True,
)
STRINGS = NUMBER_TEXTS | TIME_TEXTS | st.text("aZé#.+ _1", max_size=4) | st.uuids().map(str)
SCALARS = NUMBER_TEXTS | STRINGS.map(json.dumps) | st.sampled_from(["null", "true", "NaN", "{}", f'"{7:032X}"'])
MEMBERS = SCALARS | st.lists(SCALARS, max_size=3).map(lambda items: f"[{','.join(items)}]")


@settings(max_examples=100, deadline=None)
@given(MEMBERS, st.sampled_from(['{"a":{"b":%s}}', '{"a":%s}', '{"b":%s}']))
def test_sdk_reads_stored_json_as_storage_nodes_do(member, template):
    data = (template % member).encode()
    fields = [IndexField("a.b", kind, is_list=is_list) for kind in TYPE_NAMES for is_list in (False, True)]
    for field in (*fields, IndexField("a.b", str, "X", ignore_case=True)):
        index = define([field])
        expected = native_parts(index, data)
        try:
            parts = stored_parts(index.fields[0], stored_member(parse_row(data), "a.b"), "a.b")
        except InvalidArgument:
            assert INVALID in expected, field
        else:
            assert parts == expected, field


ZONES = st.sampled_from([UTC, timezone(timedelta(hours=9)), timezone(timedelta(hours=-4))])
TIMES = st.datetimes(datetime.fromisoformat("1990-01-01"), datetime.fromisoformat("2090-01-01"))
AWARE_TIMES = st.builds(lambda time, zone: time.replace(tzinfo=zone, fold=0), TIMES, ZONES)
AS_TEXT = (str, str)
AS_ISO = (lambda time: time.isoformat(), str)
AS_SECONDS = (lambda time: time.timestamp(), float)
# For each type: its values, and serializers with their result types.
KINDS = {
    str: (st.text("abAB", max_size=3) | st.just("x" * 600), [AS_TEXT]),
    int: (st.integers(-20, 120), [AS_TEXT, (float, float)]),
    float: (st.floats(-20, 120) | st.just(1e300), [AS_TEXT]),
    bool: (st.booleans(), [(int, int)]),
    Decimal: (st.decimals(-20, 120, places=2), [AS_TEXT, (float, float)]),
    date: (st.dates(), [AS_ISO]),
    datetime: (AWARE_TIMES | TIMES, [AS_ISO, AS_TEXT]),
    pydantic.AwareDatetime: (AWARE_TIMES, [AS_ISO, AS_SECONDS, (lambda time: f"{time:%Y-%m-%d %H:%M:%S.%f%z}", str)]),
    pydantic.NaiveDatetime: (TIMES, [AS_ISO]),
    UUID: (st.uuids(), [(lambda uuid: uuid.hex, str), (lambda uuid: uuid.urn, str)]),
    Plan: (st.sampled_from(Plan), [(lambda plan: plan.value, str)]),
}


@dataclass
class Case:
    model: Any
    field: IndexField
    value: Any  # of the model
    foreign_rows: list[dict]  # as other programs, or earlier classes, store them
    is_plain: bool  # it has nothing that could justify a refusal or a warning


@st.composite
def annotations(draw, kind, config):
    function, result = draw(st.sampled_from(KINDS[kind][1]))
    annotation = kind
    match draw(st.sampled_from(["none", "annotated", "unannotated", "json_encoders"])):
        case "annotated":
            annotation = Annotated[kind, pydantic.PlainSerializer(lambda value: function(value), return_type=result)]
        case "unannotated":
            annotation = Annotated[kind, pydantic.PlainSerializer(lambda value: function(value))]
        case "json_encoders":
            config["json_encoders"] = {kind: lambda value: function(value)}
    if kind is str and draw(st.booleans()):
        annotation = Annotated[annotation, pydantic.AfterValidator(str.lower)]
    return annotation


@st.composite
def cases(draw):
    kind = draw(st.sampled_from(list(KINDS)))
    members = KINDS[kind][0]
    config = {}
    annotation = draw(annotations(kind, config))
    is_plain = annotation is kind and not config and kind is not datetime
    match draw(st.sampled_from(["one", "one", "optional", "list"])):
        case "optional":
            annotation = annotation | None
            members = members | st.none()
        case "list":
            annotation = list[annotation]
            members = st.lists(members, max_size=3)
            is_plain = False
    default = draw(members)
    options = draw(st.sampled_from([{}, {"default": default}, {"default_factory": lambda: default}]))
    alias = draw(st.sampled_from([None, None, None, "other"]))
    field = (annotation, pydantic.Field(validation_alias=alias, **options))
    decorators = {}
    if annotation is kind and draw(st.booleans()):
        function, result = draw(st.sampled_from(KINDS[kind][1]))
        decorators["dump"] = pydantic.field_serializer("x", return_type=result)(lambda self, value: function(value))
    model = pydantic.create_model("Inner", __config__=config, __validators__=decorators, x=field)
    value = model.model_construct(x=draw(members))
    foreign = json.loads(pydantic.TypeAdapter(Any).dump_json(draw(members)))
    rows = [{}, {"x": foreign}, {"other": foreign}]
    path = "x"
    parents = {
        "required": (model, ...),
        "nullable": (model | None, ...),
        "default": (model, model.model_construct(x=draw(members))),
        "dict": (dict[str, model], {}),
    }
    if parent := draw(st.sampled_from([None, None, *parents])):
        path = "p.x"
        if parent == "dict":
            path = "p.q.x"
            value = {"q": value}
            rows = [{}, *({"q": row} for row in rows)]
        model = pydantic.create_model("Outer", p=parents[parent])
        value = model.model_construct(p=value)
        rows = [{}, {"p": None}, *({"p": row} for row in rows)]
    explicit_type = draw(st.sampled_from(["", "", "", "str", "float", kind if kind is not Plan else str]))
    if decorators or alias or explicit_type or "default_factory" in options or parent == "dict" or default == "x" * 600:
        is_plain = False
    return Case(model, IndexField(path, explicit_type), value, rows, is_plain and parent != "default")


def decoded_parts(field, row):
    """The parts that a query for the row's decoded values would look up."""
    member = row
    for name in field.path.split("."):
        member = member.get(name) if isinstance(member, dict) else getattr(member, name, None)
    items = member if isinstance(member, list) else [member]
    parts = {encode_field_part("x", comparable(item, public_field(field).type)) for item in items}
    return {part_for(field, part, "x") for part in parts} or {NULL}


def comparable(item, kind):
    """The conversions that keep the order. Others make `part_for` raise."""
    if isinstance(item, Plan):
        return item.value
    if kind == "float" and isinstance(item, datetime):
        return item.timestamp()
    if kind == "float" and isinstance(item, Decimal | bool):
        return float(item)
    if kind == "int" and isinstance(item, bool):
        return int(item)
    if kind == "str" and type(item) in (date, UUID):
        return str(item)
    return item


@settings(max_examples=100, deadline=None)
@given(cases())
def test_row_is_indexed_by_its_decoded_values_or_reported(case):
    values = Values(case.model)
    try:
        index = define([case.field], values)
    except InvalidArgumentError:
        assert not case.is_plain
        event("index refused")
        return
    reviewed = review(index, values)
    assert not reviewed.conflicts
    if case.is_plain:
        assert not reviewed.text_fields
        assert not any(suspect.if_present or suspect.if_missing for suspect in reviewed.suspects)
    rows = [json.dumps(row).encode() for row in case.foreign_rows]
    try:
        written = values.encode(KEY, case.value)
    except InvalidArgumentError:
        event("no round trip")
    else:
        assert is_invalid(index, written) == (INVALID in native_parts(index, written))
        rows.append(written)
    for data in rows:
        try:
            row = values.decode(KEY, data)
        except DecodeError:
            continue
        parts = native_parts(index, data)
        if INVALID in parts or reviewed.text_fields or misplaced_field(reviewed.suspects, values, data):
            event("row reported")
            continue
        event("row found")
        if public_field(index.fields[0]).type == "str":  # a UUID has several spellings in one order
            expected = {part.replace(b"-", b"") for part in decoded_parts(index.fields[0], row)}
            assert {part.replace(b"urn:uuid:", b"").replace(b"-", b"") for part in parts} == expected
        else:
            assert parts == decoded_parts(index.fields[0], row)


def test_alias_of_a_field_that_is_stored_as_another_type_is_reported():
    class Device(pydantic.BaseModel):
        id: Annotated[UUID, pydantic.PlainSerializer(str)] = pydantic.Field(UUID(int=1), validation_alias="other")

    values = Values(Device)
    suspects = review(define([IndexField("id", str, str(UUID(int=1)))], values), values).suspects
    assert misplaced_field(suspects, values, f'{{"other": "{UUID(int=2)}"}}'.encode()) == "id"
    assert misplaced_field(suspects, values, b"{}") == ""


@dataclass
class Priced:
    price: Decimal


@settings(max_examples=100, deadline=None)
@given(
    st.from_regex(r"-?[1-9][0-9]{0,17}(\.[0-9]{1,20})?(e-?[0-9]{1,2})?", fullmatch=True),
    st.sampled_from(["%s", '"%s"']),
)
@example("0.10000000000000001", "%s")
@example("9007199254740993e0", "%s")
@example("1e-400", "%s")
def test_decimal_that_the_class_rounds_is_reported(number, template):
    values = Values(Priced)
    index = define(["price"], values)
    data = f'{{"price": {template % number}}}'.encode()
    is_found = native_parts(index, data) == decoded_parts(index.fields[0], values.decode(KEY, data))
    assert misplaced_field(review(index, values).suspects, values, data) == ("" if is_found else "price")


class Serialized(pydantic.BaseModel):
    plan: Plan = Plan.FREE
    starts: Annotated[datetime, pydantic.PlainSerializer(datetime.isoformat, return_type=str)]
    stamp: Annotated[datetime, pydantic.PlainSerializer(datetime.timestamp, return_type=float)]
    count: Annotated[int, pydantic.PlainSerializer(str, return_type=str)]
    local: pydantic.NaiveDatetime
    price: Decimal
    tags: set[Plan]

    @pydantic.field_serializer("plan")
    def plan_as_text(self, plan: Plan) -> str:
        return plan.value


@pytest.mark.parametrize(
    ("given_field", "current", "earlier", "is_doubted"),
    [
        ("plan", IndexField("plan", "str", "free"), IndexField("plan", "str"), True),
        ("starts", IndexField("starts", "datetime"), IndexField("starts", "str"), True),
        ("stamp", IndexField("stamp", "float"), IndexField("stamp", "float"), False),
        ("count", IndexField("count", "decimal"), IndexField("count", "str"), True),
        ("local", IndexField("local", "naive_datetime"), IndexField("local", "datetime"), False),
        (IndexField("price", float), None, IndexField("price", "float"), False),
        (IndexField("tags", str), IndexField("tags", "str", is_list=True), IndexField("tags", "str"), False),
    ],
)
def test_indexes_of_release_0_6_still_match(given_field, current, earlier, is_doubted):
    values = Values(Serialized)
    wanted = WantedIndex("i", [given_field], False, None, values)
    existing = define([earlier], extraction=0)
    wanted.check_matches(existing)
    assert bool(review(existing, values).conflicts or review(existing, values).text_fields) == is_doubted
    if current is not None:
        assert public_field(wanted.definition().fields[0]) == current
        assert not any(review(wanted.definition(), values)._replace(required=[]))
        with pytest.raises(AlreadyExistsError):
            wanted.check_matches(define([IndexField(earlier.path, bool)]))


@dataclass
class Note:
    text: str
    tags: list[str]


@pytest.mark.parametrize(
    ("fields", "fitting", "too_large"),
    [
        (["text", "$created"], Note("x" * 479, []), Note("x" * 480, [])),
        (["tags"], Note("", [str(n) for n in range(1000)] * 2), Note("", [str(n) for n in range(1001)])),
        (["text", "tags"], *(Note("x" * 400, [f"{n:03}" for n in range(count)]) for count in (639, 640))),
    ],
)
def test_invalid_rows_have_the_limits_of_storage_nodes(fields, fitting, too_large):
    values = Values(Note)
    index = define(fields, values)
    for note in (fitting, too_large):
        data = values.encode(KEY, note)
        assert (INVALID in native_parts(index, data)) == (note is too_large)
        assert is_invalid(index, data) == (note is too_large)


def test_dict_agrees_with_every_index():
    assert not any(review(define([IndexField("age", int, 7)], Values(dict)), Values(dict)))


@pytest.mark.parametrize(
    ("row", "values", "bounds", "is_whole", "is_missed"),
    [
        ({"a": "x", "b": "12"}, ["x", 12], {}, True, True),
        ({"a": "x", "b": "12"}, ["x"], {"start": 0}, True, True),
        ({"a": "x", "b": "12"}, ["x"], {}, True, False),
        ({"a": "x", "b": "12"}, ["x"], {}, False, True),
        ({"a": "x", "b": "12"}, ["y", 12], {}, False, False),
        ({"a": "x", "b": "12"}, [], {"start": "y"}, False, False),
        ({"a": 1, "b": 12}, [], {}, True, True),
        ({"a": 1, "b": 12}, ["1"], {}, True, True),
        ({"a": 1, "b": 12}, ["1", 13], {}, True, False),
        ({"a": "x" * 600, "b": 1}, ["x"], {}, True, False),
        ({"a": "x" * 600, "b": 1}, [], {"prefix": "x"}, True, True),
        (7, ["x"], {}, True, False),
        (7, [], {}, True, True),
    ],
)
def test_query_is_refused_only_if_it_could_miss_the_row(row, values, bounds, is_whole, is_missed):
    index = define([IndexField("a", str), IndexField("b", int)])
    data = json.dumps(row).encode()
    assert INVALID in native_parts(index, data)
    with pytest.raises(InvalidArgumentError, match="could miss rows") if is_missed else nullcontext():
        refuse_missed_rows(index, query_of("t", "i", values, **bounds), [KeyValue(key=KEY, value=data)], is_whole)


LETTERS = st.text("\0#%&az{\x7f\x80\ud7ff\ue000\U0010ffff", max_size=3)


@given(LETTERS, LETTERS)
@example("\ud7ff", "\ue000")
def test_prefix_and_its_range_for_older_gateways_match_the_same_strings(prefix, other):
    index = define([IndexField("a", str)])
    query = QueryRequest()
    set_prefix(query, prefix)
    for request in (query, QueryRequest(start=query.start, end=query.end)):
        start, end, _ = range_of(index, request)
        for text in (other, prefix + other):
            position = encode_field_part("a", text) + KEY
            assert (start <= position and (not end or position < end)) == text.startswith(prefix)
