"""An update or a rewrite keeps the exact value of each stored number that its function does not touch."""

import json
from contextlib import suppress
from dataclasses import dataclass, replace
from decimal import Decimal
from types import SimpleNamespace

import pydantic
import pytest
from flotta import FlottaWarning, InvalidArgumentError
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
def test_reordered_items_keep_their_numbers_or_warn(prices, turn):
    def rotate(row):
        return row | {"lines": row["lines"][turn:] + row["lines"][:turn]}

    row = bill(0, 0, 0, prices)
    has_twins = len(set(map(float, prices))) < len(set(map(Decimal, prices)))
    with suppress(*[FlottaWarning] * has_twins):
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


def test_update_warns_if_it_cannot_tell_two_numbers_apart():
    with pytest.warns(FlottaWarning, match="rounds a stored number"):
        assert updated(list, f"[{TWIN},{LONG}]", lambda row: row[1:]) == f"[{TWIN}]".encode()


@pytest.mark.parametrize("number", ["12345678901234567.89", "9007199254740993e0", "1e-400"])
def test_rewrite_refuses_to_compute_with_a_rounded_number(number):
    with pytest.raises(InvalidArgumentError, match="a float would round"):
        rewritten(dict, f'{{"a":{number}}}', lambda row: {"a": row["a"] * 2 + 1})
