"""An update or a rewrite stores the numbers that its function sets, and keeps the digits of those that it passes on."""

import copy
import enum
import json
from dataclasses import dataclass, replace
from decimal import Decimal
from types import SimpleNamespace
from typing import Annotated

import pydantic
import pytest
from flotta import InvalidArgumentError
from flotta._core.rewrite_plan import Converter
from flotta._core.values import Values
from hypothesis import example, given, settings
from hypothesis import strategies as st

LONG = "647083212.57442331"
TWIN = "647083212.5744233"  # the same float
AWKWARD = st.sampled_from([LONG, TWIN, "0.1", "0.10000000000000001", "9007199254740993e0", str(2**53 + 1), "1e-400"])
NUMBERS = AWKWARD | st.builds(
    "{}{}{}".format,
    st.integers(-(10**20), 10**20),
    st.just("") | st.integers(0, 10**20).map(".{}".format),
    st.just("") | st.integers(-330, 280).map("e{}".format),
)


@dataclass
class Line:
    sku: int
    price: float


@dataclass
class Bill:
    total: float
    exact: Decimal
    lines: list[Line]
    note: str = ""


def exactly(data):
    return json.loads(data, parse_float=Decimal)


def updated(kind, row, function):
    return Values(kind).update(b"k", row.encode(), function)[1]


def rewritten(kind, row, function):
    edit = Converter(function, Values(kind)).edit_of(SimpleNamespace(key=b"k", value=row.encode()))
    return edit.value if edit else row.encode()


def bill(total, exact, unknown, prices):
    lines = ", ".join(f'{{"sku": {sku}, "price": {price}, "tax": {unknown}}}' for sku, price in enumerate(prices))
    return f'{{"total": {total}, "exact": {exact}, "unknown": {unknown}, "lines": [{lines}]}}'


@pytest.mark.parametrize("write", [updated, rewritten])
@pytest.mark.parametrize(
    ("kind", "function"), [(dict, lambda row: row | {"note": "new"}), (Bill, lambda row: replace(row, note="new"))]
)
@settings(max_examples=60)
@given(st.builds(bill, NUMBERS, NUMBERS, NUMBERS, st.lists(NUMBERS, max_size=3)))
@example(bill(LONG, LONG, TWIN, [TWIN, LONG]))
@example(bill(0, 0, 0, ["9007199254740993e0", 2**53, 2**53 + 1]))
@example(bill(0, 2**53 + 1, 0, ["9007199254740993e0", 2**53 + 1]))
def test_untouched_numbers_keep_their_value(write, kind, function, row):
    after = exactly(write(kind, row, function))
    after["exact"] = Decimal(after["exact"])  # a class stores a Decimal as a string
    assert after == exactly(row) | {"note": "new"}


@settings(max_examples=60)
@given(st.lists(NUMBERS, min_size=2, max_size=4), st.integers(1, 3))
def test_reordered_items_keep_their_numbers(prices, turn):
    def rotate(row):
        return row | {"lines": row["lines"][turn:] + row["lines"][:turn]}

    row = bill(0, 0, 0, prices)
    assert exactly(updated(dict, row, rotate)) == rotate(exactly(row))


@pytest.mark.parametrize("write", [updated, rewritten])
def test_renamed_field_keeps_its_digits(write):
    assert write(dict, f'{{"a":{LONG}}}', lambda row: {"b": row["a"]}) == f'{{"b":{LONG}}}'.encode()


@pytest.mark.parametrize(
    ("annotation", "number"), [(int, "9007199254740993.0"), (float, "9007199254740993"), (float, f'"{LONG}"')]
)
def test_field_that_is_read_through_an_alias_keeps_its_digits(annotation, number):
    kind = pydantic.create_model("Account", balance=(annotation, pydantic.Field(alias="sum")))
    assert updated(kind, f'{{"sum":{number}}}', lambda row: row) == f'{{"balance":{number}}}'.encode()


def test_new_numbers_are_written_as_they_are():
    row = f'{{"a":0.10000000000000001,"b":{LONG}}}'
    assert updated(dict, row, lambda row: row | {"b": 0.2, "c": 0.1}) == b'{"a":0.10000000000000001,"b":0.2,"c":0.1}'


def test_removing_one_of_two_numbers_that_share_a_float_is_rejected():
    with pytest.raises(InvalidArgumentError, match="unclear which item"):
        updated(list, f"[{TWIN},{LONG}]", lambda row: row[1:])
    assert updated(list, f"[{TWIN},{LONG},1]", lambda row: [2, *row[:2]]) == f"[2,{TWIN},{LONG}]".encode()


@pytest.mark.parametrize("write", [updated, rewritten])
@pytest.mark.parametrize(("annotation", "text"), [(float, "19.99"), (Decimal, '"19.99"')])
def test_number_that_equals_the_rounded_one_is_stored(write, annotation, text):
    def set_price(row):
        row.price = annotation("19.99")
        return row

    kind = pydantic.create_model("Product", price=annotation, cost=annotation)
    row = '{"price":19.989999999999998,"cost":19.989999999999998}'
    assert write(kind, row, set_price) == f'{{"price":{text},"cost":19.989999999999998}}'.encode()


class Account(pydantic.BaseModel):
    rate: float = pydantic.Field(gt=0)
    balance: Decimal = pydantic.Field(gt=0)
    history: list[float]
    levels: frozenset[float]


@pytest.mark.parametrize(
    "rebuild",
    [
        copy.deepcopy,
        lambda row: row.model_copy(deep=True),
        lambda row: Account(**dict(row)),
        lambda row: Account.model_validate(row.model_dump()),
    ],
)
def test_copy_of_a_model_keeps_its_digits(rebuild):
    row = f'{{"rate":{LONG},"balance":{LONG},"history":[{TWIN},{LONG}],"levels":[{LONG}]}}'
    assert updated(Account, row, rebuild) == row.encode()


class Money:
    def __init__(self, amount):
        self.amount = amount

    def __eq__(self, other):
        return self.amount == other.amount


@pytest.mark.parametrize("shape", ["%s", '{"sum":%s}'])
def test_number_behind_a_serializer_keeps_its_digits(shape):
    def read(stored):
        return Money(stored["sum"] if isinstance(stored, dict) else stored)

    write = pydantic.PlainSerializer(lambda money: json.loads(shape % money.amount))
    kind = list[Annotated[Money, pydantic.PlainValidator(read), write]]
    result = updated(kind, f"[{shape}]" % LONG, lambda row: [*row, Money(7)])
    assert result.decode() == f"[{shape},{shape}]" % (LONG, 7)


def test_integers_and_enums_keep_their_digits():
    assert updated(list[int], "[1.00000000000000000001,1]", lambda row: [*row, 2]) == b"[1.00000000000000000001,1,2]"
    rate = enum.Enum("Rate", {"LOW": 0.1})
    assert updated(list[rate], "[0.10000000000000001]", lambda row: [rate.LOW]) == b"[0.10000000000000001]"


@pytest.mark.parametrize("number", ["12345678901234567.89", "9007199254740993e0", "1e-400"])
def test_rewrite_refuses_to_compute_with_a_rounded_number(number):
    with pytest.raises(InvalidArgumentError, match="a float would round"):
        rewritten(dict, f'{{"a":{number}}}', lambda row: {"a": row["a"] * 2 + 1})
