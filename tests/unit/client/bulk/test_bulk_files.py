"""Parsing files from editors and spreadsheets, and exporting arbitrary bytes."""

from __future__ import annotations

import io
import json

import pytest
from flotta.bulk import text_lines
from flotta.bulk.fields import BadInput
from flotta.bulk.formats import WRITERS, read_rows
from flotta.bulk.rows import LIKELY_EXPIRY_TIMES_MS, Row
from flotta.models import Entry
from hypothesis import given
from hypothesis import strategies as st

pytestmark = pytest.mark.slow

ADA = [(b"user:1", b"\xc3\xa4da"), (b"user:2", b"x, y\r\nz")]
JSON = '{"key": "user:1", "value": "\u00e4da"}\n{"key": "user:2", "value": "x, y\\r\\nz"}\n'
CSV = 'key,value\nuser:1,\u00e4da\nuser:2,"x, y\r\nz"\n'


def rows_of(data: bytes, encoding: str = "utf-8", *, as_is: bool = False) -> list[Row]:
    return list(read_rows(io.BufferedReader(io.BytesIO(data)), encoding, as_is=as_is))


def pairs(data: bytes, encoding: str = "utf-8") -> list[tuple[bytes, bytes]]:
    return [(row.key, row.value) for row in rows_of(data, encoding)]


@pytest.mark.parametrize("text", [JSON, CSV])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_byte_order_mark_gives_the_encoding(text: str, encoding: str) -> None:
    assert pairs(text.encode(encoding)) == ADA


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_utf_16_without_a_mark_must_be_specified(encoding: str) -> None:
    assert pairs(CSV.encode(encoding), encoding) == ADA
    with pytest.raises(BadInput, match="the file is not UTF-8; specify the encoding"):
        rows_of(CSV.encode(encoding))


@pytest.mark.parametrize("line_end", ["\n", "\r", "\r\n"])
@pytest.mark.parametrize("block_chars", [1, 2, 3, 4])
def test_line_may_be_cut_anywhere(line_end: str, block_chars: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(text_lines, "BLOCK_CHARS", block_chars)
    monkeypatch.setattr(text_lines, "READ_CHARS", block_chars)
    text = line_end.join(["key,value", "a,ä", "", "b,22"])
    assert rows_of(text.encode()) == [Row(2, b"a", "ä".encode()), Row(4, b"b", b"22")]


@pytest.mark.parametrize("byte", [b'"', b"\xff"])
def test_largest_row_fits_into_csv(byte: bytes) -> None:
    begin, line, _ = WRITERS["csv"]
    entry = Entry(byte * 1024, byte * (16 << 20), 1, 0, 0, 0)
    assert pairs((begin + line(entry, False)).encode()) == [(entry.key, entry.value)]


def test_escape_counts_as_two_bytes_towards_the_limit_of_a_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(text_lines, "LINE_BYTES_MAX", 100_000)
    assert pairs(json.dumps({"key": "a", "value": "\0" * 45_000}).encode()) == [(b"a", bytes(45_000))]
    with pytest.raises(BadInput, match="line 1 has more than 100000 bytes, the limit"):
        rows_of(json.dumps({"key": "a", "value": "v" * 100_000}).encode())


def test_other_encodings_must_be_specified() -> None:
    assert pairs(CSV.encode("cp1252"), "cp1252") == ADA
    with pytest.raises(BadInput, match="line 2 contains the byte 0xe4, which is not UTF-8; specify the encoding"):
        rows_of(CSV.encode("cp1252"))


@pytest.mark.parametrize("begin", [b"\xfd7zXZ\0", b"\xd0\xcf\x11\xe0", b"rows.csv" + bytes(249) + b"ustar"])
def test_binary_file_is_refused(begin: bytes) -> None:
    with pytest.raises(BadInput, match=r"not UTF-8; .* unpack it or save it as CSV"):
        rows_of(begin + CSV.encode())


@pytest.mark.parametrize(
    "text",
    [
        "key,value\r\na,1\r\nb,\r\n",
        "key,value\ra,1\rb,\r",
        "key;value\na;1\nb;",
        "sep=;\r\nkey;value\r\na;1\r\nb;\r\n",
        "Value\tKEY\n1\ta\n\tb\n",
        'key, value\na, 1\nb, ""\n',
        "key,value,,\n\na,1,,\nb,,,\n,,,\n   \n",
        "key,value,expire_time_ms\na,1\nb,,0\n",
        ",key,value,ttl_ms\n0,a,1,5.0\n1,b,,\n",
        ",Unnamed: 0,key,value,Unnamed: 3\n0,0,a,1,\n1,1,b,,\n",
        '{"key": "a", "value": "1"}\r\n\r\n  {"value": "", "key": "b"}',
        '{"key": "a", "key_base64": "YQ==", "value": "1", "version": 7}\n\ufeff{"key_base64": "Yg==", "value": ""}\n',
        '{"key": "a", "key_base64": "", "value": "1", "ttl_ms": ""}\n{"key": "", "key_base64": "Yg==", "value": ""}\n',
    ],
)
def test_common_file_variants_are_parsed(text: str) -> None:
    assert pairs(text.encode()) == [(b"a", b"1"), (b"b", b"")]


def test_common_number_formats_are_accepted() -> None:
    for written in ("60000", "60000.0", '"60000"', '" 60000 "'):
        (row,) = rows_of(f'{{"key": "a", "value": "1", "ttl_ms": {written}}}'.encode())
        assert row.ttl_ms == 60_000
    for written in ("60000", " 60000", "60000.0", "60000,0", "60000.00"):
        (row,) = rows_of(f"key;value;ttl_ms\na;1;{written}\n".encode())
        assert row.ttl_ms == 60_000


@pytest.mark.parametrize("written", ["60.000", "60,000", "1.79803E+12", "60000.5", "nan", "1e400"])
def test_ambiguous_number_is_rejected(written: str) -> None:
    with pytest.raises(BadInput, match=r"line 2: ttl_ms is .*; it must be a whole number"):
        rows_of(f"key;value;ttl_ms\na;1;{written}\n".encode())


@pytest.mark.parametrize(
    "key", ["4.00638E+12", "4,00638E+12", "1.2345678901234568e+16", "########", "#REF!", "#N/A", "#NV", "#¡REF!"]
)
def test_key_mangled_by_a_spreadsheet_is_rejected(key: str) -> None:
    text = f"key;value\na;1\n{key};tea\n".encode()
    with pytest.raises(BadInput, match=r"line 3: key is .*, which looks like a key that a spreadsheet has .*--as-is"):
        rows_of(text)
    assert rows_of(text, as_is=True)[1] == Row(3, key.encode(), b"tea")
    assert pairs(json.dumps({"key": key, "value": "tea"}).encode()) == [(key.encode(), b"tea")]
    begin, line, _ = WRITERS["csv"]
    assert pairs((begin + line(Entry(key.encode(), b"tea", 1, 0, 0, 0), False)).encode()) == [(key.encode(), b"tea")]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("key,value\ntea,4.00638E+12\n", "line 2: value is '4.00638E"),
        ("key,value\nTotal,11\n", "line 2: 'Total' looks like a total"),
        ("key,value\n# prices, net\n", "line 2 looks like a comment"),
        ("key,value,expire_time_ms\ntea,3,2000000000\n", "milliseconds since 1970, not seconds"),
        ('{"key": "tea", "value": "3", "expire_time_ms": 2000000000000000}', "milliseconds since 1970"),
    ],
)
def test_likely_wrong_row_needs_as_is(text: str, words: str) -> None:
    with pytest.raises(BadInput, match=f"{words}.*--as-is"):
        rows_of(text.encode())
    assert len(rows_of(text.encode(), as_is=True)) == 1


def test_suspicious_row_gets_a_warning() -> None:
    text = "key,value\n4006381333931.0,tea\n1.0,5.0\n1E5,#1\n"
    assert ["".join(words for _, words in row.warnings) for row in rows_of(text.encode())] == [
        "key is '4006381333931.0'; if it was '4006381333931', read the file as text with pandas",
        "",
        "",
    ]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("key,value\ntea ,1\n", "key 'tea ' starts or ends with white space"),
        ("key;value\n\u00a0tea;1\n", r"key '\xa0tea' starts or ends with white space"),
        ('{"key": "tea\\r", "value": "1"}', r"key 'tea\r' starts or ends with white space"),
        ('key,value\n"tea", "green"\n', "keeps its quotes and the space before them"),
        ("key,value\ncafe\u0301,1\n", "is not in Unicode form NFC"),
        ("key,value\ntea, green\n", "value ' green' starts with white space"),
        ("key,value,ttl_ms\ntea,3,75\n", "ttl_ms is 75, so the row expires in less than a second; if these are the"),
        ("key,value,ttl_ms\ntea,3,00\n", "the expiry is '00'; if these are the decimals"),
        ('{"key": "tea", "value": "3", "ttl_ms": 999}', "expires in less than a second"),
    ],
)
def test_a_likely_mistake_gets_a_warning_and_is_read_unchanged(text: str, words: str) -> None:
    (row,) = rows_of(text.encode())
    ((_, warning),) = row.warnings
    assert words in warning
    assert rows_of(text.encode(), as_is=True) == [row._replace(warnings=())]


@pytest.mark.parametrize(
    "text",
    [
        "key,value\nTotal,1\ntotal,2\n",
        "key,value,key_base64,value_base64\nTotal,1,,\n",
        'key, value\n"green tea", "3,75"\n',
        "key,value,ttl_ms,expire_time_ms\na,1,1000,\nb,2,0,\nc,3,,2000000000000\n",
        '{"key_base64": "IGEg", "value": " indented\\n"}',
    ],
)
def test_ordinary_rows_get_no_warning(text: str) -> None:
    assert {row.warnings for row in rows_of(text.encode())} == {()}


@pytest.mark.parametrize("key", ["1E5", "12E34", "12E+34", "1e-5", "-5", "+4912345", "40063813339310000000", "#1"])
def test_codes_that_look_like_numbers_are_keys(key: str) -> None:
    assert rows_of(f"key,value\n{key},tea\n".encode()) == [Row(2, key.encode(), b"tea")]


def test_spaces_in_keys_and_values_are_preserved() -> None:
    assert pairs(b"key,value\n a , 1 \n") == [(b" a ", b" 1 ")]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("id,name\n1,ada\n", "line 1 must be a header such as key,value, but it has no key or value column: 'id,name'"),
        ("People\nkey,value\na,1\n", "line 1 must be a header .*'People'; if it is a title or a comment, remove it"),
        ("# export\n\nkey;value\na;1\n", "line 1 must be a header .* a comment, remove it"),
        ("key;price\na;1\n", "line 1 must be a header .* no value column"),
        ("key,value,Notes\na,1,x\n", "line 1: unknown column 'Notes'; the valid columns are key, "),
        ("ID\tkey\tvalue\tTTL\n", "line 1: unknown columns 'ID', 'TTL';"),
        ("key,value,\na,1,5\n", "line 2: the cell '5' is in a column that has no name"),
        ('key,value\n"a", "b,c"\n', "line 2 has 3 cells, .* no space before the opening quote"),
        ('# dump\n{"key": "a", "value": "1"}\n', "line 1 must be a header .* a comment, remove it"),
        ('{"key": "a", "value": "1"}\n// more\n', "line 2 is not a JSON object: .*does not allow comments"),
        ('{"key": "a", "value": "1"} # one\n', "does not allow comments"),
        ('{"key": "a", "value": "1"},\n', "remove the trailing comma"),
        ('{"key": "a", "value": "1",}\n', "remove the trailing comma"),
        ("{'key': 'a', 'value': '1'}\n", "need straight double quotes"),
        ('{\n  "key": "a",\n  "value": "1"\n}\n', "write one object per line: jq -c"),
        ("key,value\na,1\nb,2,3\n", "line 3 has 3 cells, but the header has 2 columns"),
        ("key,value\na\n", "line 2 has 1 cell, but"),
        ('key,value\na,"1\n2"\nb,"3\n', "line 4: the file ends inside a quoted cell"),
        ('key,value\na,"1" 2\n', "line 2: .*a quote inside a quoted cell must be doubled"),
        ("key,value,key\na,1,b\n", "line 1: the column key appears twice"),
        ("key,value,ttl_ms\na,1,15m\n", "line 2: ttl_ms is '15m'; it must be a whole number of milliseconds"),
        ("key,value\n,1\n", "line 2: key is missing"),
        (f"key,value\n{'k' * 1025},1\n", "line 2: key has 1025 bytes; it must have 1 to 1024"),
        ('{"key": "a", "value": "1"}\n{"key": "b"}\n', "line 2: value is missing"),
        (f"key,value\na,{'v' * 16777217}\n", "line 2: value has 16777217 bytes; the limit is 16777216"),
        ('{"key": "a", "value": 5}', "line 1: value must be a string; put it in quotes"),
        ('{"key": "a", "value": "1", "ttl": 5}', "line 1: unknown field 'ttl'; the valid fields are key, "),
        ('{"key": "a", "value": "1", "ttl_ms": 2000000000000}', "line 1: .* a point in time; use expire_time_ms"),
        ('{"key": "a", "value": "1", "ttl_ms": -5}', "line 1: ttl_ms is '-5'"),
        ('{"key": "a", "value": "1", "ttl_ms": 4398046511105}', "line 1: ttl_ms is .*; the limit is 4398046511104"),
        ('{"key": "a", "value": "1", "ttl_ms": 5, "expire_time_ms": 5}', "are mutually exclusive"),
        ('{"key": "a", "value": "1", "value_base64": "Mg=="}', "line 1: value and value_base64 differ"),
        ('{"key": "a", "value_base64": "%"}', "line 1: value_base64 is not base64"),
        ('{"key": "a", "value": "\\ud800"}', "line 1: value has an unpaired surrogate at 0"),
        ('{"key": "a", "value": "1", "value": "2"}', "the field 'value' appears twice"),
        ('{"key": "a", "value"', "line 1 is not a JSON object"),
        ('{"key": "a", "value": "1"}\n{"key": "b", "val\n', "^line 2 is not a JSON object: [^:]*, at character 14$"),
        ('{"key": ' + "[" * 60_000, "line 1 is not a JSON object"),
        ('{"key": "a", "value": [' + "1," * 40_000 + "1]}", "line 1 has more than 65536 characters outside strings"),
        ("key,value" + "," * 20_000, "line 1: the row has more than 16384 cells"),
        ('[{"key": "a", "value": "1"}]', "line 1 starts an array; write one object per line"),
    ],
)
def test_bad_line_is_reported_with_number_and_field(text: str, words: str) -> None:
    with pytest.raises(BadInput, match=words):
        rows_of(text.encode())


BYTES = st.binary(max_size=12) | st.text(max_size=12).map(lambda text: text.encode("utf-8", "replace"))
BYTES |= st.sampled_from([b"# a", b"4.00638E+12"])
EXPIRY_TIMES = st.just(0) | st.integers(LIKELY_EXPIRY_TIMES_MS.start, 1 << 45)


@pytest.mark.parametrize("form", list(WRITERS))
@given(rows=st.lists(st.tuples(BYTES.filter(bool), BYTES, EXPIRY_TIMES), max_size=5), write_never=st.booleans())
def test_arbitrary_bytes_round_trip(form: str, rows: list[tuple[bytes, bytes, int]], write_never: bool) -> None:
    begin, line, unfinished = WRITERS[form]
    text = begin + "".join(line(Entry(key, value, 1, 0, 0, ends), write_never) for key, value, ends in rows)
    assert [(row.key, row.value, row.expire_time_ms) for row in rows_of(text.encode())] == rows
    assert [row.persist for row in rows_of(text.encode())] == [write_never and not ends for _, _, ends in rows]
    with pytest.raises(BadInput):
        rows_of((text + unfinished).encode())
