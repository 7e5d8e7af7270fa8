"""Reading a row that lacks a field raises if the field's default differs on each read."""

import random
import time
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID, uuid4

import pydantic
import pytest
from flotta import DecodeError
from flotta._core.queues.queue_spec import QueueSpec
from flotta._core.values import Values
from pydantic import AfterValidator, BaseModel, Field, PlainValidator, RootModel, create_model
from typing_extensions import TypeAliasType, TypedDict

OLD = b'{"name":"pear"}'


class Product(BaseModel):
    name: str
    public_id: UUID = Field(default_factory=uuid4)


@dataclass
class Item:
    name: str
    public_id: UUID = field(default_factory=uuid4)
    photo: bytes = b""


class Bundle(Product):
    def __init__(self, **fields):
        super().__init__(**fields)


class Label(TypedDict):
    name: str
    public_id: Annotated[UUID, Field(default_factory=uuid4)]


class Shelf(BaseModel):
    products: list[Product]


@dataclass
class Crate:
    products: dict[str, Product]


@pydantic.dataclasses.dataclass
class Part:
    name: str
    public_id: UUID = field(default_factory=uuid4)


class Category(BaseModel):
    products: list[Product] = []
    children: list["Category"] = []


NEW = b'{"name":"fig","public_id":"%s"}' % (b"0" * 32)


@pytest.mark.parametrize(
    ("kind", "shape"),
    [
        (Product, b"%s"),
        (Item, b"%s"),
        (Bundle, b"%s"),
        (Label, b"%s"),
        (Part, b"%s"),
        (Item | int, b"%s"),
        (tuple[Item, Item], b"[" + NEW + b",%s]"),
        (RootModel[list[Product]], b"[%s]"),
        (Shelf, b'{"products":[' + NEW + b",%s]}"),
        (Crate, b'{"products":{"a":%s}}'),
        (Category, b'{"children":[{"products":[%s]}]}'),
        (create_model("Box", item=Item), b'{"item":%s}'),
    ],
)
def test_every_read_of_an_old_row_raises_until_it_is_rewritten(kind, shape):
    values = Values(kind)
    for _ in range(3):
        values.decode_all([b"k"] * 100, [shape % NEW] * 100)
        with pytest.raises(DecodeError, match=r"lacks public_id.*rewrite"):
            values.decode(b"k", shape % OLD)
        with pytest.raises(DecodeError, match="lacks public_id"):
            values.decode_all([b"j", b"k"], [shape % NEW, shape % OLD])
    value, data = values.update(b"k", shape % OLD, lambda row: row, normalises=True)
    assert values.decode(b"k", data) == value


def with_factory(base, factory):
    if base == "model":
        return create_model("Row", made=(Any, Field(default_factory=factory)))
    return make_dataclass("Row", [("made", Any, field(default_factory=factory))])


@pytest.mark.parametrize("base", ["model", "dataclass"])
@pytest.mark.parametrize(
    "factory",
    [
        datetime.now,
        date.today,
        lambda: datetime.now(UTC).date().isoformat(),
        lambda: int(time.time()),
        lambda: random.randrange(100),
        lambda: Product(name="pear"),
    ],
)
def test_clocks_and_random_values_are_generated(base, factory):
    with pytest.raises(DecodeError, match="lacks made"):
        Values(with_factory(base, factory)).decode(b"k", b"{}")


@pytest.mark.parametrize("base", ["model", "dataclass"])
@pytest.mark.parametrize("factory", [list, Category, lambda: ["a"], lambda: 2**40, lambda: date(1970, 1, 1)])
def test_constant_factory_is_spared(base, factory):
    assert Values(with_factory(base, factory)).decode(b"k", b"{}").made == factory()


def test_default_that_is_computed_from_other_fields_is_spared():
    kind = create_model("User", name=str, login=(str, Field(default_factory=lambda row: row["name"].upper())))
    assert Values(kind).decode(b"k", OLD).login == "PEAR"


def test_field_that_differs_for_another_reason_is_read():
    nonce = Annotated[str, AfterValidator(lambda _: uuid4().hex)]
    cache = (UUID, Field(default_factory=uuid4, exclude=True))
    plan = (str, Field(default_factory=lambda: "free"))
    assert Values(create_model("Visit", name=nonce, plan=plan)).decode(b"k", OLD).plan == "free"
    assert Values(create_model("Cached", cache=cache, plan=plan)).decode(b"k", OLD).plan == "free"


@pytest.mark.parametrize("kind", [Product, Item])
def test_update_stores_the_default(kind):
    values = Values(kind)
    value, data = values.update(b"k", OLD, lambda row: row)
    assert values.decode(b"k", data) == value


def test_checked_reads_decode_bytes_as_other_reads_do():
    item = Item("pear", photo=b"\xff")
    assert Values(Item).decode(b"k", Values(Item).encode("k", item)) == item


def test_constant_default_is_tried_only_once():
    calls = []
    values = Values(create_model("Plan", plan=(str, Field(default_factory=lambda: calls.append(1) or "free"))))
    assert {values.decode(b"k", b"{}").plan for _ in range(1_000)} == {"free"}
    assert len(calls) < 1_050


def test_other_member_of_a_union_is_read():
    cat = create_model("Cat", kind=Literal["cat"])
    dog = create_model("Dog", kind=Literal["dog"], tag=(UUID, Field(default_factory=uuid4)))
    assert Values(dog | cat).decode(b"k", b'{"kind":"cat"}') == cat(kind="cat")


def test_other_dataclass_of_a_union_is_read():
    cat = make_dataclass("Cat", [("kind", Literal["cat"])])
    dog = make_dataclass("Dog", [("kind", Literal["dog"]), ("tag", UUID, field(default_factory=uuid4))])
    assert Values(dog | cat).decode(b"k", b'{"kind":"cat"}') == cat(kind="cat")


def test_job_is_read():
    assert QueueSpec("products", Product, None, None, None).decode("1", OLD).name == "pear"


class Upload(NamedTuple):
    content: bytes


@pytest.mark.parametrize(
    ("shared", "stored", "expected"),
    [
        (TypeAliasType("Blob", bytes), b'"abcd"', b"abcd"),
        (TypeAliasType("Code", str), b'"AB"', "ab"),
        (Upload, b'["hello"]', Upload(b"hello")),
    ],
)
def test_type_that_is_used_twice_keeps_the_settings_of_its_model(shared, stored, expected):
    class Pair(Product, str_to_lower=True):
        first: shared
        second: shared

    row = b'{"name":"pear","public_id":"%s","first":%s,"second":%s}' % (b"0" * 32, stored, stored)
    assert Values(Pair).decode(b"k", row).first == expected


def test_value_that_cannot_be_compared_is_read():
    class Array:
        def __init__(self, items):
            self.items = items

        def __ne__(self, other):
            raise ValueError("ambiguous")

    class Embedding(BaseModel):
        vector: Annotated[Any, PlainValidator(Array)]
        model: str = Field(default_factory=lambda: "small")

    assert Values(Embedding).decode(b"k", b'{"vector":[1,2]}').vector.items == [1, 2]
