"""Index definitions from a table's type, and the values of queries."""

import enum
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Literal
from uuid import UUID

import pydantic
import pytest
from flotta import IndexField, InvalidArgumentError
from flotta._core.indexes.index_fields import WantedIndex, info_of
from flotta._core.values import values_of
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.queries import range_of
from flotta_cluster.indexes.values import decode_part, encode_part
from flotta_proto.flotta.indexes_pb2 import IndexStatus, QueryRequest
from hypothesis import given
from hypothesis import strategies as st
from typing_extensions import TypedDict

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


def definition_of(name, fields, unique, values):
    return WantedIndex(name, fields, unique, None, values).definition()


class Plan(enum.Enum):
    FREE = "free"
    PAID = "paid"


@dataclass(frozen=True)
class Address:
    city: str
    country: str = "DE"


@dataclass
class Account:
    id: UUID
    born: date
    home: Address
    price: Decimal
    photo: bytes
    pause: timedelta
    mixed: int | str
    amount: int | float
    work: Address | None = None
    office: Address = Address("Rome")
    parent: "Account | None" = None
    plan: Plan = Plan.FREE
    tier: Literal[1, 2] = 2
    score: float = 1
    active: bool = False
    seen: datetime = NOON
    made: datetime = field(default_factory=lambda: NOON)
    counts: dict[str, int] = field(default_factory=dict)
    labels: list[str] = field(default_factory=list)


class Profile(pydantic.BaseModel, serialize_by_alias=True):
    user_name: str = pydantic.Field(alias="userName")
    secret: str = pydantic.Field("", exclude=True)
    at: pydantic.AwareDatetime | None = None

    @pydantic.computed_field
    def initial(self) -> str:
        return self.user_name[0]


@pydantic.dataclasses.dataclass
class Renamed:
    email: str = pydantic.Field(validation_alias=pydantic.AliasChoices("email", "mail"))
    home: Address = pydantic.Field(validation_alias=pydantic.AliasPath("homes", 0))
    same: int = pydantic.Field(alias="same")


class Point(TypedDict):
    x: int


@pytest.mark.parametrize(
    ("kind", "wanted", "type_name", "default"),
    [
        (Account, "id", "uuid", None),
        (Account, "born", "date", None),
        (Account, "amount", "float", None),
        (Account, "home.country", "str", "DE"),
        (Account, "work.city", "str", None),
        (Account, IndexField("work.country", str), "str", None),
        (Account, "office.city", "str", "Rome"),
        (Account, "parent.parent.id", "uuid", None),
        (Account, "plan", "str", "free"),
        (Account, "price", "decimal", None),
        (Account, "labels", "str", None),
        (Account, IndexField("made", pydantic.NaiveDatetime), "naive_datetime", None),
        (Account, "tier", "int", 2),
        (Account, "score", "float", 1.0),
        (Account, "active", "bool", False),
        (Account, "seen", "datetime", NOON),
        (Account, "made", "datetime", None),
        (Account, "counts.visits", "int", None),
        (Profile, IndexField("user_name", str), "str", None),
        (Renamed, "same", "int", None),
        (Point | Address, IndexField("country", str), "str", None),
        (Profile, "at", "datetime", None),
        (Point | Address, "x", "int", None),
        (dict, IndexField("a.b", UUID), "uuid", None),
        (bytes, IndexField("age", "int", 7), "int", 7),
        (str, "$updated", "datetime", None),
    ],
)
def test_field_gets_its_type_and_default(kind, wanted, type_name, default):
    index = definition_of("i", [wanted], False, values_of(kind))
    fields = info_of(IndexStatus(index=index)).fields
    assert (fields[0].type, fields[0].default) == (type_name, default)
    assert definition_of("i", fields, False, None) == index


@pytest.mark.parametrize(
    ("kind", "fields", "message"),
    [
        (Account, ["home.town"], "Account has no field 'home.town'; it stores city, country"),
        (Account, ["born.year"], "has no field"),
        (Account, [IndexField("born", str)], "is of type date, not str"),
        (Account, ["work.country"], "several defaults"),
        (Account, [IndexField("price", float)], "is of type decimal, not float"),
        (Account, [IndexField("born", is_list=True)], "is of type date, not a list"),
        (Account, [IndexField("born", ignore_case=True)], "ignore_case needs a string"),
        (Account, [IndexField("labels", default="a")], "takes no default"),
        (Point | Address, ["country"], "several defaults"),
        (dict[str, Address], ["home.country"], "several defaults"),
        *((Account, [path], "needs one of the types") for path in ("photo", "pause", "mixed")),
        *((Profile, [path], "it stores user_name, at$") for path in ("userName", "secret", "initial")),
        (Account, "id", "must be a list"),
        (Account, [5], "field is"),
        (Account, [], "1 to 4"),
        (Account, ["id", "born", "plan", "tier", "seen"], "1 to 4"),
        (Account, ["id", "id"], "twice"),
        (Account, ["$made"], "begin with"),
        (dict, ["age"], "pass IndexField"),
        (bytes, [IndexField("a..b", int)], "dotted names"),
        (bytes, [IndexField("a\x1b", int)], "control character"),
        (bytes, [IndexField("age", int, "7")], "is of type str; it must be int"),
        (bytes, [IndexField("name", str, "x" * 600)], "the limit is 512"),
    ],
)
def test_bad_fields_are_refused(kind, fields, message):
    with pytest.raises(InvalidArgumentError, match=message):
        definition_of("i", fields, False, values_of(kind))


@given(st.lists(st.floats(allow_nan=False, allow_infinity=False)))
def test_floats_keep_their_order(numbers):
    assert [decode_part("x", part) for part in sorted(encode_part("x", x) for x in numbers)] == sorted(numbers)


@pytest.mark.parametrize("part", [b"", b"s:a", b"s:a#s:b#", b"s:\xff#", b"i:b7#", b"f:-1#", b"f:" + b"f" * 99 + b"#"])
def test_malformed_query_value_is_refused(part):
    with pytest.raises(InvalidArgument, match="is not a key part"):
        range_of(definition_of("i", [IndexField("a", str)], False, None), QueryRequest(values=[part]))
