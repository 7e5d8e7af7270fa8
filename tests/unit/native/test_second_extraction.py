"""The positions of the second extraction are frozen, and sort like the values that Python decodes."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal

import flotta
import pytest
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.definitions import LIST_ITEMS_MAX, POSITIONS_BYTES_MAX
from flotta_cluster.indexes.values import decode_field_part, encode_field_part
from flotta_native import IndexEncoder
from flotta_proto.kvdb.coordinator_pb2 import IndexField
from flotta_storage.core.rows import encode_row
from hypothesis import given
from hypothesis import strategies as st

pytestmark = pytest.mark.slow

DECIMALS = st.decimals(allow_nan=False, allow_infinity=False).filter(lambda number: len(str(number)) < 400)


def positions(value, *kinds, list_at=None, key=b"k", skips_queues=False):
    """The fields are named a, b, c and d. The key is removed from each position."""
    fields = [(name, IndexField.Type.Value(kind), b"") for name, kind in zip("abcd", kinds, strict=False)]
    encoder = IndexEncoder.second(b"", fields, False, list_at, skips_queues)
    row = encode_row(1, 1, 1, 0, (value if isinstance(value, str) else json.dumps(value)).encode())
    entries = encoder.entries([(b"d" + key, row)])
    assert all(encoder.has_entry(b"d" + key, row, entry) for entry in entries)
    assert not encoder.has_entry(b"d" + key, row, b"s:other#" + key)
    return [entry.removesuffix(key) for entry in entries]


def part(kind, raw):
    (position,) = positions(f'{{"a": {raw}}}', kind)
    return position


@pytest.mark.parametrize(
    ("kind", "raw", "value"),
    [
        ("INT", "12.0", 12),
        ("INT", "-1.2E1", -12),
        ("INT", "-0.0", 0),
        ("INT", "1e+16", 10**16),
        ("INT", "9007199254740993.0", 2**53),
        ("INT", "9" * 26, 10**26 - 1),
        ("DATE", '"2024-02-29"', date(2024, 2, 29)),
        ("DATE", '"2024-02-29T00:00:00.000"', date(2024, 2, 29)),
        ("DATETIME", '"2024-03-01T01:30:00+0200"', datetime(2024, 2, 29, 23, 30, tzinfo=UTC)),
        ("DATETIME", '"2024-03-01 01:30+02"', datetime(2024, 2, 29, 23, 30, tzinfo=UTC)),
        ("DATETIME", '"2024-02-29 20:00:00 -0330"', datetime(2024, 2, 29, 23, 30, tzinfo=UTC)),
        ("DATETIME", '"2024-02-29T23:30Z"', datetime(2024, 2, 29, 23, 30, tzinfo=UTC)),
        ("DATETIME", '"1930-01-01T00:19:32,1234569+00:19:32"', datetime(1930, 1, 1, 0, 0, 0, 123456, UTC)),
        ("NAIVE_DATETIME", '"2024-02-29"', datetime.fromisoformat("2024-02-29T00:00:00")),
        ("NAIVE_DATETIME", '"2024-02-29 23:59:59.5"', datetime.fromisoformat("2024-02-29T23:59:59.500")),
        ("DECIMAL", "12.50", Decimal("12.5")),
        ("DECIMAL", '"+.5"', Decimal("0.5")),
        ("DECIMAL", '"-0E-7"', Decimal(0)),
        ("DECIMAL", '"1e4998"', Decimal("1e4998")),
        ("DECIMAL", '"-1e-5000"', Decimal("-1e-5000")),
        ("STR_IGNORE_CASE", '"Zo\\u00cb@["', "zoË@["),
    ],
)
def test_spellings(kind, raw, value):
    assert part(kind, raw) == encode_field_part("", value)


MISFITS = {
    "INT": ["12.5", '"12"', "1e19", "NaN", "-Infinity", "true", "1" * 27],
    "DATE": ['"2024-02-29T00:00:01"', '"2023-02-29"', '"2024-02-29T"'],
    "DATETIME": [
        '"2024-01-01T00:00:00"',
        '"2024-01-01"',
        '"2024-01-01T00Z"',
        '"2024-01-01T00:00+2"',
        '"2024-01-01T00:00+02:"',
    ],
    "NAIVE_DATETIME": ['"2024-01-01T00:00:00Z"', '"2024-01-01T00:00:00."', '"2024-01-01T00:00 "', '"2024-01-01T24:00"'],
    "DECIMAL": [
        '"NaN"',
        "NaN",
        '"1,5"',
        '""',
        '"."',
        '"1e"',
        '"--1"',
        '"1e4999"',
        '"1e-5001"',
        '"1e99999999999"',
        "true",
    ],
    "STR_IGNORE_CASE": ["1", '"\\ud800"'],
}


@pytest.mark.parametrize("kind", MISFITS)
def test_misfits_are_invalid(kind):
    assert [raw for raw in MISFITS[kind] if part(kind, raw) != b"!"] == []


def test_decimal_format():
    numbers = ("-12.5", "-0.001", "0", "0.001", "12.5")
    expected = [b"n:m4997874z#", b"n:m50018z#", b"n:o#", b"n:p49981#", b"n:p5002125#"]
    assert [part("DECIMAL", number) for number in numbers] == expected


@given(DECIMALS, DECIMALS)
def test_decimals_sort_in_exact_numeric_order(first, second):
    parts = [part("DECIMAL", f'"{number}"') for number in (first, second)]
    assert (parts[0] < parts[1], parts[0] == parts[1]) == (first < second, first == second)
    assert parts[0] == encode_field_part("", first)
    assert decode_field_part("", parts[0]) == first


@pytest.mark.parametrize("value", [Decimal("NaN"), Decimal("1e4999"), Decimal("1e-5001")])
def test_queries_refuse_decimals_that_no_row_has(value):
    with pytest.raises(InvalidArgument, match="price must"):
        encode_field_part("price", value)


@given(st.datetimes())
def test_naive_times_round_trip(time):
    assert decode_field_part("", part("NAIVE_DATETIME", f'"{time}"')) == time


def test_keys_still_refuse_the_types_of_fields():
    for value in (Decimal(1), datetime.fromisoformat("2024-01-01")):
        with pytest.raises(flotta.InvalidArgumentError):
            flotta.key(value)
        with pytest.raises(flotta.InvalidArgumentError):
            flotta.split_key(encode_field_part("", value))


def test_row_is_found_by_the_fields_before_a_misfit():
    kinds = ("STR", "INT", "STR")
    assert positions({"a": "x", "b": "free", "c": "y"}, *kinds) == [b"!", b"s:x#!:#!:#"]
    assert positions({"a": "x", "b": 1, "c": "y" * 600}, *kinds) == [b"!", b"s:x#i:a1#!:#"]
    assert positions({"a": 1, "b": 1, "c": "y"}, *kinds) == [b"!"]
    assert positions("[]", *kinds) == [b"!"]


@pytest.mark.parametrize(
    ("items", "expected"),
    [
        (["b", "a", "B"], [b"i:a1#s:a#", b"i:a1#s:b#"]),
        ([], [b"i:a1#-:#"]),
        (None, [b"i:a1#-:#"]),
        (["a", None], [b"i:a1#-:#", b"i:a1#s:a#"]),
        (["a", 7, ["b"]], [b"!", b"i:a1#!:#", b"i:a1#s:a#"]),
        ("a", [b"!", b"i:a1#!:#"]),
    ],
)
def test_list_has_an_entry_for_each_distinct_item(items, expected):
    assert positions({"a": 1, "b": items}, "INT", "STR_IGNORE_CASE", list_at=1) == expected


def test_list_limits():
    def count(items, key=b"k"):
        return len(positions({"a": "x", "b": items}, "STR", "INT", list_at=1, key=key))

    assert count(list(range(LIST_ITEMS_MAX)) * 2) == LIST_ITEMS_MAX
    assert count(list(range(LIST_ITEMS_MAX + 1))) == 2
    key = b"k" * (1_024 - len(b"s:x#i:c100#"))
    fitting = POSITIONS_BYTES_MAX // 1_024
    assert count(list(range(100, 100 + fitting)), key) == fitting
    assert count(list(range(100, 101 + fitting)), key) == 2


def test_rows_of_queues_have_no_entries_in_tables_with_tags():
    assert positions({"a": "x"}, "STR", key=b"!q{mail}b/1", skips_queues=True) == []
    assert positions({"a": "x"}, "STR", key=b"!q{mail}b/1") == [b"s:x#"]
    assert positions({"a": "x"}, "STR", key=b"!quiet", skips_queues=True) == [b"s:x#"]
