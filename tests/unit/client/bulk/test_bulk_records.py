"""Files of records: their layout, the types of their columns, their keys, and their export."""

from __future__ import annotations

import gzip
import io
import json
import os
import re
import shlex
import tracemalloc
import zipfile
from datetime import UTC, date, datetime
from decimal import Decimal
from itertools import pairwise
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from flotta import Entry, IndexField, IndexInfo, key
from flotta.bulk.fields import BadInput
from flotta.bulk.records import csv_rows, json_records, json_stream
from flotta.bulk.records.cells import PLAIN_TIMES, time_type_of
from flotta.bulk.records.index_fit import index_warnings
from flotta.bulk.records.options import ColumnType, RecordOptions
from flotta.bulk.records.reading import Records, read_records
from flotta.bulk.records.writing import write_records
from flotta.bulk.unpacking import unpacked
from flotta.command_line.commands.rows.record_flags import parse_types, parse_zone
from hypothesis import example, given, settings
from hypothesis import strategies as st

pytestmark = pytest.mark.slow

PEOPLE = {b"1": {"id": 1, "name": "Zoë", "kg": 61.5}, b"2": {"id": 2, "name": "Bo", "kg": None}}
PEOPLE_CSV = "id,name,kg\n1,Zoë,61.5\n2,Bo,\n"


def read(content: str | bytes, key: str = "id", **options: Any) -> tuple[dict[bytes, bytes], Records]:
    data = content.encode() if isinstance(content, str) else content
    record_options = RecordOptions(tuple(key.split(",")), **options)
    with unpacked(io.BufferedReader(io.BytesIO(data))) as file, read_records(file, record_options) as records:
        return {row.key: row.value for row in records.rows}, records


def load(content: str | bytes, key: str = "id", **options: Any) -> dict[bytes, Any]:
    values, _ = read(content, key, **options)
    return {row_key: json.loads(value) for row_key, value in values.items()}


def column(cells: list[str], separator: str = ",", **options: Any) -> tuple[str, list[str], str]:
    """The type, the JSON of each cell, and the note."""
    lines = [f'{number}{separator}"{cell}"\n' for number, cell in enumerate(cells)]
    values, records = read(f"id{separator}x\n" + "".join(lines), **options)
    texts = [value.decode().partition('"x":')[2].removesuffix("}") for value in values.values()]
    return records.columns[1].type.name, texts, records.columns[1].note


def zipped(members: dict[str, str]) -> bytes:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, text in members.items():
            archive.writestr(zipfile.ZipInfo(name), text)
    return data.getvalue()


FORMS = {
    "plain": PEOPLE_CSV,
    "excel-utf-8": PEOPLE_CSV.replace("\n", "\r\n").encode("utf-8-sig"),
    "excel-unicode-text": PEOPLE_CSV.replace(",", "\t").encode("utf-16"),
    "old-mac": PEOPLE_CSV.replace("\n", "\r"),
    "decimal-comma": "id;name;kg\n1;Zoë;61,5\n2;Bo;NA",
    "sep-line": "sep=:\n" + PEOPLE_CSV.replace(",", ":"),
    "spaces": 'id, name, kg\n1, "Zoë", 61.5\n2, Bo, \n',
    "titles": "People by id\n\nSource: us\n" + PEOPLE_CSV,
    "title-with-a-comma": "People, 2026\nid;name;kg\n1;Zoë;61,5\n2;Bo;\n",
    "quoted-tabs": '"People, by id"\n"id"\t"name"\t"kg"\n1\t"Zoë"\t61.5\n2\t"Bo"\t\n',
    "title-in-brackets": "[People]\n" + PEOPLE_CSV,
    "padded": "People,,,\nid,,,\n,,,\nid,name,kg,\n1,Zoë,61.5,\n,,,\n2,Bo,\n",
    "gzip": gzip.compress(PEOPLE_CSV.encode(), mtime=0),
    "mac-zip": zipped({"d/": "", "d/p.csv": PEOPLE_CSV, "__MACOSX/d/._p.csv": "x", "d/.DS_Store": "x"}),
    "json-lines": "\n".join(map(json.dumps, PEOPLE.values())),
    "array": json.dumps(list(PEOPLE.values())),
    "indented": "\n" + json.dumps(list(PEOPLE.values()), indent=2).replace("\n", "\r\n"),
    "jq": "\n".join(json.dumps(person, indent=2) for person in PEOPLE.values()),
    "python-nan": json.dumps(list(PEOPLE.values())).replace("null", "NaN"),
}


@pytest.mark.parametrize("form", FORMS)
def test_every_form_gives_the_same_records(form: str) -> None:
    assert load(FORMS[form]) == PEOPLE
    assert list(load(FORMS[form], "$row").values()) == list(PEOPLE.values())


def test_other_encodings_must_be_named() -> None:
    with pytest.raises(BadInput, match=r"line 2 contains the byte 0xeb.*--encoding cp1252"):
        load(PEOPLE_CSV.encode("cp1252"))
    assert load(PEOPLE_CSV.encode("cp1252"), encoding="cp1252") == PEOPLE


def test_skipped_lines_are_reported() -> None:
    _, records = read(FORMS["titles"])
    assert records.warnings == [
        "line 1: skipped, because the header is line 4; --header-line overrides that (and 1 more like it)"
    ]
    assert load("id,a\nid,b\n1,2\n", header_line=2) == {b"1": {"id": 1, "b": 2}}


@pytest.mark.parametrize(
    ("cells", "type_name", "stored"),
    [
        (["1", "-20", "", "NA", " 3 "], "int", ["1", "-20", "null", "null", "3"]),
        (["12.0", "-0.0", "NaN"], "int", ["12", "0", "null"]),
        (["1", "1.50", ".5", "1e-05", "nan"], "float", ["1", "1.50", "0.5", "1e-05", "null"]),
        (["1012.3", "1e3"], "float", ["1012.3", "1e3"]),
        (["1.234", "0.500"], "float", ["1.234", "0.500"]),
        (["12.50", "3.1", "12.0", "12"], "float", ["12.50", "3.1", "12.0", "12"]),
        (["1e+12", "6.02e-23", "1.5E+03"], "float", ["1e+12", "6.02e-23", "1.5E+03"]),
        (["2026-03-01 09:00:00+00"], "datetime", ['"2026-03-01 09:00:00+00:00"']),
        (["2026-03-01T09:00:00.5-0330"], "datetime", ['"2026-03-01T09:00:00.5-03:30"']),
        (["1.000000000000000056e-01"], "float", ["1.000000000000000056e-01"]),
        (["True", "FALSE", "NA"], "bool", ["true", "false", "null"]),
        (["2026-01-31", "NA"], "date", ['"2026-01-31"', "null"]),
        (["2026-01-31 10:00:00+00:00"], "datetime", ['"2026-01-31 10:00:00+00:00"']),
        (["2026-01-31T10:00", "NaT"], "naive_datetime", ['"2026-01-31T10:00"', "null"]),
        (["2026-01-31T10:00+02:99"], "str", ['"2026-01-31T10:00+02:99"']),
        (["NA", "DE", "", " x "], "str", ['"NA"', '"DE"', "null", '" x "']),
    ],
)
def test_types_are_inferred(cells: list[str], type_name: str, stored: list[str]) -> None:
    assert column(cells)[:2] == (type_name, stored)


@pytest.mark.parametrize(
    "cell",
    [
        "007",
        "1234567890123456",
        "1234567890123456.0",
        "+4712345678",
        "3E8",
        "inf",
        "1e+999",
        "1e-999",
        "١٢",
        "1_000",
        "0.12345678901234567890123",
        "true",
        "2026-01-31",
        "1,234.5",
        "1,5",
    ],
)
def test_one_late_cell_keeps_a_column_text(cell: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(csv_rows, "CHUNK_RECORDS", 2)
    type_name, stored, note = column(["1", "2.5", "3", cell])
    assert (type_name, list(map(json.loads, stored))) == ("str", ["1", "2.5", "3", cell])
    assert f"line 5 has {cell!r}" in note


@pytest.mark.parametrize(
    ("cell", "separator"),
    [("1,234", ","), ("1,234", ";"), ("1.234", ";"), ("1.234", ","), ("1.234", "\t"), ("1.000", ";")],
)
def test_ambiguous_numbers_need_a_decimal_mark(cell: str, separator: str) -> None:
    with pytest.raises(BadInput, match=f"column 'x': line 3 has '{cell}'.*--decimal"):
        column(["5", cell], separator)
    mark = cell[1]
    assert Decimal(column([cell], separator, decimal_mark=mark)[1][0]) == Decimal(cell.replace(",", "."))
    other_mark = "," if mark == "." else "."
    assert column([cell], separator, decimal_mark=other_mark)[1] == [cell.replace(mark, "")]


@pytest.mark.parametrize(
    ("cell", "note"), [("$5.50", "with a unit"), ("5 %", "with a unit"), ("01/02/2026", "ISO"), ("Jan 1 2026", "ISO")]
)
def test_amounts_and_other_dates_stay_text_with_a_note(cell: str, note: str) -> None:
    type_name, stored, printed = column([cell])
    assert (type_name, stored) == ("str", [f'"{cell}"'])
    assert note in printed


@pytest.mark.parametrize(
    ("cells", "problem"),
    [
        (["3.1", "3.9", "3.10"], "line 2 has '3.1' and line 4 has '3.10', the same number"),
        (["5", "4.00638E+12"], "line 3 has '4.00638E+12', which may be an id that was rounded"),
        (["1234567", "1234e56"], "line 3 has '1234e56', which may be a code"),
    ],
)
def test_column_with_two_readings_needs_a_type(cells: list[str], problem: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(csv_rows, "CHUNK_RECORDS", 2)
    with pytest.raises(BadInput, match=f"{re.escape(problem)}; pass --type x=float .* --type x=str"):
        column(cells)
    assert column(cells, types=parse_types(["x=float"]))[1] == cells
    assert column(cells, types=parse_types(["x=str"]))[1] == list(map(json.dumps, cells))


def test_total_between_records_needs_as_is() -> None:
    content = "id,n\n1,5\nSubtotal,5\n2,6\n"
    with pytest.raises(BadInput, match=r"line 3: 'Subtotal' looks like a total.*--as-is"):
        load(content)
    assert len(load(content, as_is=True)) == 3
    assert len(load("id,fr\nsum,somme\ntea,thé\n")) == 2


@pytest.mark.parametrize(
    "content", ["id,n\n--,-\n1,5\n", " id | n\n----+---\n  1 | 5\n", "| id | n |\n|:---|--:|\n| 1 | 5 |\n"]
)
def test_underline_of_the_header_is_refused(content: str) -> None:
    with pytest.raises(BadInput, match=r"line 2 only underlines the header; remove it"):
        load(content)


def test_dashes_can_be_a_record() -> None:
    assert [*load("id,n\n--,-\n", as_is=True)] == [b"--"]
    assert [*load("id,n\n-,-\n--,--\n")] == [b"-", b"--"]


def test_comment_lines_are_omitted_on_request() -> None:
    content = 'id,text\n# by us, "in May\n#1,"a\n# b"\n'
    with pytest.raises(BadInput, match="line 2 looks like a comment; pass --comment '#'"):
        load(content)
    assert load(f"# a, b, c\n{content}", comment="# ") == {b"#1": {"id": "#1", "text": "a\n# b"}}
    zones = "# zones\n#\nAD\tEurope/Andorra\n#@AQ\nAE\tAsia/Dubai\n"
    assert [*load(zones, columns=("id", "zone"), comment="#")] == [b"AD", b"AE"]
    loaded = load(f"{zones}AQ,AR\tEtc/UTC\tfar\n", columns=("id", "zone", "note"), comment="#", as_is=True)
    assert [record["note"] for record in loaded.values()] == [None, None, "far"]


@pytest.mark.parametrize(
    ("begin", "item", "number", "message"),
    [
        ('{"id": 1}\n{"id": 2, "a": [', "1.5,", 5_000_000, "line 2, record 2: it has more than 16777216 bytes"),
        ('[{"id": 1, "a": [\n', '{"b": "}\\""},\n', 1_500_000, "line 1, record 1: it has more than 16777216 bytes"),
        ("id", ",", 1_000_000, "line 1: the row has more than 16384 cells"),
        ("id,a\n1,2\n", ",", 1_000_000, "line 3: the row has more than 16384 cells"),
        ("id,a\n1,", "x", 17_000_000, "line 2: the row has more than 16777216 characters"),
    ],
)
def test_record_past_a_limit_is_not_parsed(begin: str, item: str, number: int, message: str) -> None:
    content = (begin + item * number).encode()
    tracemalloc.start()
    try:
        with pytest.raises(BadInput, match=message):
            load(content)
        assert tracemalloc.get_traced_memory()[1] < 60 << 20
    finally:
        tracemalloc.stop()


def test_separators_in_a_quoted_cell_are_not_columns() -> None:
    assert load('id,a\n1,"' + "," * 20_000 + '"\n')[b"1"]["a"] == "," * 20_000
    assert load("id\ta\n1\t" + "," * 20_000 + "\n")[b"1"]["a"] == "," * 20_000


def test_empty_file_gets_a_warning() -> None:
    assert read("")[1].warnings == ["the file is empty"]


def test_case_of_a_name_matters_only_between_columns() -> None:
    assert load("Title\nID,a\n1,2\n") == {b"1": {"ID": 1, "a": 2}}
    assert [*load("ID,id\n1,2\n")] == [b"2"]


def test_declared_numbers_can_be_ambiguous_too() -> None:
    with pytest.raises(BadInput, match="--decimal"):
        column(["+1,234"], types={"x": ColumnType("float")})


@pytest.mark.parametrize("cells", [["a", "b;c"], ["a", "b|c", "d", "e|f", "g"]])
def test_cell_with_a_separator_is_not_the_header_of_a_single_column(cells: list[str]) -> None:
    assert list(load("\n".join(["name", *cells]), "$row").values()) == [{"name": cell} for cell in cells]


@pytest.mark.parametrize(
    ("content", "field", "problem"),
    [
        ("id,n\n1,?", IndexField("n", "int"), "line 2: the record does not fit index i"),
        ("id,n\n1,1\n2,1.5", IndexField("n", "int"), "line 3: the record does not fit"),
        ("id,n\n1,7", IndexField("n", "str"), "not a valid str"),
        ("id,n\n1,a", IndexField("n", "uuid"), "not a valid uuid"),
        ("id,n\n1,a", IndexField("n", "str", is_list=True), "must be a list"),
        pytest.param("id,n\n1," + "a" * 600, IndexField("n", "str"), "the limit is 512", id="long"),
        ('{"id": 1, "a": {"n": "7"}}', IndexField("a.n", "int"), "'a.n' is stored as a string"),
        ("id,N\n1,7", IndexField("n", "int"), "reads 'n', which no record has"),
        ("id,n\n1,a\n2,b\n3,A", IndexField("n", "str", ignore_case=True), "lines 2 and 4 are duplicates"),
        ("id,n\n1,7", IndexField("n", "decimal"), ""),
        ("id,n\n1,09.90", IndexField("n", "decimal"), ""),
        ("id,n\n1,\n2,", IndexField("n", "int"), ""),
    ],
)
def test_records_are_compared_with_an_index(content: str, field: IndexField, problem: str) -> None:
    index = IndexInfo("i", (field,), unique=True, state="ready", shards=1, shards_ready=1, rows=0, error="")
    with read_records(io.BufferedReader(io.BytesIO(content.encode())), RecordOptions(("id",))) as records:
        warnings = index_warnings(records, [index])
    assert [problem in warning for warning in warnings] == ([True] if problem else [])


@pytest.mark.parametrize(
    ("content", "first"),
    [
        ("Ann,31\nBo,45\n", ["Ann", 31]),
        ("Rent,-900.00\nTea,-3.20\n", ["Rent", -900]),
        ("31/01/2026\tRent, flat\n01/02/2026\tTea\n", ["31/01/2026", "Rent, flat"]),
        ("Ann, Oslo\nBo,Rome\n", ["Ann", " Oslo"]),
        ("Ann,NA\nBo,45\n", ["Ann", None]),
    ],
)
def test_file_without_a_header(content: str, first: list[Any]) -> None:
    (warning,) = read(content, "$row")[1].warnings
    assert re.fullmatch("line 1: read as the header.*--columns", warning)
    for title in ("", 'A "title,\n\n'):
        loaded = load(title + content, "$row", columns=("a", "b"), skip_first=title.count("\n"))
        assert (len(loaded), list(loaded[key(1)].values())) == (2, first)


def test_repeated_header_needs_a_decision() -> None:
    joined = "id,name,kg\n1,Zoë,61.5\n\ufeffid,name,kg\n2,Bo,\n"
    with pytest.raises(BadInput, match=r"line 3 repeats the header; pass --skip-headers .* --keep-headers"):
        load(joined)
    assert load(joined, skip_headers=True) == PEOPLE
    assert [*load("word\na\nword\nb\n", "word", keep_headers=True)] == [b"a", b"word", b"b"]


@pytest.mark.parametrize("footer", ["Total,11\n,\nSource: us,\n", "Source: us,\n\n", "* estimated,\n", "Summe:,11"])
def test_footer_error_names_the_lines_to_skip(footer: str) -> None:
    content = f"id,n\nNorth,5\nTotal War,6\nSouth,\n{footer}"
    lines = len(footer.splitlines())
    with pytest.raises(BadInput, match=f"line 5: .* --skip-last {lines} to omit it"):
        read(content)
    values, records = read(content, skip_last=lines)
    assert ([*values], records.warnings) == ([b"North", b"Total War", b"South"], [])


def test_lists_and_addresses_are_not_numbers() -> None:
    content = "id\ta\tb\n1\t7.5\t12,16\n"
    with pytest.raises(BadInput, match="may be a list of two numbers; pass --type b=float"):
        load(content)
    assert load(content, types=parse_types(["b=float"]))[b"1"]["b"] == 12.16
    assert "read with a decimal comma" in column(["12,16"], ";")[2]
    assert column(["192.168.100.200"], decimal_mark=",")[1] == ['"192.168.100.200"']
    assert column(["1.200.100.200", "5.900"], decimal_mark=",")[1] == ["1200100200", "5900"]


def test_day_number_of_a_spreadsheet_gets_a_note() -> None:
    columns = read("id,paid_at\n46053,46053\n")[1].columns
    assert ["spreadsheet's date" in column.note for column in columns] == [False, True]


def test_decimal_keeps_its_digits() -> None:
    types = parse_types(["id=decimal"])
    loaded = load("id;a\n1.234.567.890.123.456.789,10;\n", types=types, decimal_mark=",")
    assert loaded == {b"1234567890123456789.1": {"id": "1234567890123456789.10", "a": None}}


def test_zone_applies_to_times_without_one() -> None:
    oslo = parse_zone("Europe/Oslo")
    stored = column(["2026-01-31 09:30", "2026-07-31T09:30:01", "2026-07-31T09:30Z"], zone=oslo)[1]
    assert stored == ['"2026-01-31 09:30+01:00"', '"2026-07-31T09:30:01+02:00"', '"2026-07-31T09:30Z"']
    types = parse_types(["x=datetime:%d/%m/%Y %H:%M"])
    assert column(["31/01/2026 09:30"], types=types, zone=parse_zone("-03:30"))[1] == ['"2026-01-31T09:30:00-03:30"']
    with pytest.raises(BadInput, match=r"has no time zone.*--zone"):
        column(["31/01/2026 09:30"], types=types)
    for cell in ("2026-03-29 02:30", "2026-10-25 02:30"):
        with pytest.raises(BadInput, match="the clocks of Europe/Oslo skip or repeat"):
            column([cell], zone=oslo)


def test_zip_archive_in_a_pipe() -> None:
    reading_end, writing_end = os.pipe()
    os.write(writing_end, zipped({"people.csv": PEOPLE_CSV}))
    os.close(writing_end)
    with open(reading_end, "rb") as pipe, unpacked(pipe) as content:
        assert content.read().decode() == PEOPLE_CSV


@pytest.mark.parametrize("method", [zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA])
def test_any_corrupt_byte_of_a_zip_archive_is_harmless_or_reported(method: int) -> None:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w", method) as archive:
        archive.writestr("Zoë.csv", PEOPLE_CSV)
    reported = 0
    for position in range(len(b"PK.."), data.tell()):
        corrupt = bytearray(data.getvalue())
        corrupt[position] ^= 0x80
        try:
            with unpacked(io.BufferedReader(io.BytesIO(corrupt))) as content:
                assert content.read().decode() == PEOPLE_CSV
        except BadInput:
            reported += 1
    assert reported > len(PEOPLE_CSV)


@pytest.mark.parametrize("other", ["0,5", "0.5", "1,5%"])
@pytest.mark.parametrize("cell", ["1,234", "1.234"])
def test_other_columns_do_not_decide_the_decimal_mark(cell: str, other: str) -> None:
    with pytest.raises(BadInput, match=r"column 'a'.*--decimal"):
        load(f"id;a;b\n1;{cell};{other}\n")


def test_declared_types_and_nulls() -> None:
    types = parse_types(["a=str", "b=int", "c=date:%d/%m/%Y", "d=json", "e=bool"])
    loaded = load('id,a,b,c,d,e,f,g\n1,5,007,01/02/2026,"[1]",0,inf,NA\n', types=types, nulls=frozenset(["inf", "NA"]))
    assert loaded[b"1"] == {"id": 1, "a": "5", "b": 7, "c": "2026-02-01", "d": [1], "e": False, "f": None, "g": None}


def test_every_column_gets_a_name_that_an_index_can_use() -> None:
    loaded = load(',Sepal.Length,a,a,a_2,"two\nlines",$x,100%\n0,1,2,3,4,5,6,7\n', "Sepal.Length")
    names = ["column_1", "Sepal_Length", "a", "a_3", "a_2", "two lines", "_x", "100%"]
    assert loaded == {b"1": dict(zip(names, range(8), strict=True))}


def test_long_cells_and_line_breaks() -> None:
    text = 'say "hi"\r\n' * 30_000
    quoted = text.replace('"', '""')
    assert load(f'id,text\n1,"{quoted}"\n2,b\n') == {b"1": {"id": 1, "text": text}, b"2": {"id": 2, "text": "b"}}


def test_stray_quotes_do_not_hide_records() -> None:
    content = 'id\ttitle\tyear\n1\t"Giliap\t1975\n2\tOther\t1980\n3\tRolling 12"\t1990\n'
    (warning,) = read(content)[1].warnings
    assert re.fullmatch("line 2: a quoted cell continues to line 4, .* pass --no-quotes", warning)
    assert [record["title"] for record in load(content, no_quotes=True).values()] == ['"Giliap', "Other", 'Rolling 12"']
    with pytest.raises(BadInput, match=r"line 2: .*--no-quotes"):
        load('id\ttitle\n1\t"Giliap" again\n')
    assert read('id,address,zip\n1,"Main Street 1,\nOslo",2\n')[1].warnings == []


def test_comma_in_a_quoted_name_does_not_strip_cells() -> None:
    assert load('id,"Last, First"\n1,  indented\n') == {b"1": {"id": 1, "Last, First": "  indented"}}


def test_separators_in_titles_and_cells_do_not_decide() -> None:
    assert load("People, 2026\nBy us, in May\nid;a\n1;x\n") == {b"1": {"id": 1, "a": "x"}}
    assert load("id;a\n1;'x','y'\n2;'z','z'\n")[b"1"] == {"id": 1, "a": "'x','y'"}
    assert load('id;"a,b"\n1;"x,\ny"\n')[b"1"] == {"id": 1, "a,b": "x,\ny"}
    assert load("1;x;2,5\n2;y;3,5\n", columns=("id", "a", "b"))[b"1"] == {"id": 1, "a": "x", "b": 2.5}


def test_short_rows_are_accepted_on_request() -> None:
    assert load("id,a,b\n1,2\n", as_is=True) == {b"1": {"id": 1, "a": 2, "b": None}}


@pytest.mark.parametrize(
    "content",
    [
        "t,d,n,s,f,u\n2013-01-01T10:00:00Z,2026-01-31,7,a b,1.5,2026-01-31T10:00\n",
        "t,d,n,s,f,u\n2013-01-01 11:00:00+01:00,2026-01-31,7.0,a b,1.50,2026-01-31 10:00:00\n",
        '{"t": "2013-01-01T10:00:00.000Z", "d": "2026-01-31", "n": 7.0, "s": "a b", "f": 1.5, "u": "2026-01-31 10:00"}',
    ],
)
def test_keys_do_not_depend_on_the_spelling(content: str) -> None:
    moment = datetime(2013, 1, 1, 10, tzinfo=UTC)
    assert [*load(content, "t,d,n,s,f,u")] == [key(moment, date(2026, 1, 31), 7, "a b", "1.5", "2026-01-31T10:00:00")]
    assert [*load(content, "n")] == [b"7"]
    assert [*load(content, "n,$row", tag="s")] == [key(7, 1, tag="a b")]


def test_json_is_stored_as_written() -> None:
    record = '{"user": {"id": "a\\"b"}, "price": 1.10, "big": 123456789012345678901234567890, "s": "NaN", "x": NaN}'
    values, records = read(record, "user.id")
    assert values == {b'a"b': record.replace(": NaN", ": null").encode()}
    assert records.warnings == ["line 1: NaN is not JSON, and is stored as null"]


@pytest.mark.parametrize("read_chars", [1, 2, 7])
def test_json_may_be_cut_anywhere(read_chars: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_stream, "READ_CHARS", read_chars)
    records = [{"id": number, "text": '\\"ü]},\u2028', "more": [True, None, -1.5e-7]} for number in range(200)]
    for indent in (None, 1):
        assert list(load(json.dumps(records, indent=indent)).values()) == records


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ('id,a\n1,"x\ny"\n2,z\n1.0,z\n', "lines 2 and 5 have the same key '1'; add a column to --key"),
        ("id\nb\na\na\nb\n", "lines 2 and 5 have the same key 'b' (2 keys are repeated)"),
        ('[\n{"id": 1},\n{"id": 2},\n{"id": 1}]', "lines 2 and 4 have the same key"),
        ('[{"id": 1}, {"id": 2}, {"id": 1}]', "records 1 and 3 have the same key"),
        ("id,a\n1,x\nNA,y\n", "line 3: key column 'id': it is empty or null"),
        ("id,a\nx,x\n,y\n", "line 3: key column 'id': it is empty or null"),
        ("id,a\n4.00638E+12,x\n", "line 2: id is '4.00638E+12', which looks like a key that a spreadsheet has changed"),
        ("id\n" + "x" * 1025, "line 2: the key has 1025 bytes; the limit is 1024"),
        ("Ids;a\n1;2\n", "there is no column 'id'; did you mean 'Ids'? the header in line 1 has 'Ids', 'a'"),
        ("name,state\nAnn,WA\nBo,ID\nCy,OR\n", "there is no column 'id'; the header in line 1 has 'name'"),
        ("# by, for, and of us\nid,a\n1,2\n", "'and of us'; if that is not the header, pass --header-line"),
        ("id,a\n1.1,x\n1.10,y\n", "or --type id=str to keep the text"),
        ('{"id": {"$oid": "5f1"}}', "name a field in it, as in id.FIELD"),
        ("id,a,id\n1,2,3\n", "line 1: columns 1 and 3 are both called 'id'"),
        ("id,a;id\n1,2;3\n", "line 1: the separator may be ',' or ';'; pass --separator"),
        ("id;price, net\n1;2,5\n", "line 1: the separator may be ',' or ';'; pass --separator"),
        ("id;a;b\n1\n", "line 1: the separator may be ',' or ';'; pass --separator"),
        ("id,a\n1,2\n3\n", "line 3 has 1 cell, but the header in line 1 has 2"),
        ("id,a\n1,2\n3,4,5\n", "line 3 has 3 cells, but the header in line 1 has 2; quote any cell"),
        ('id,a\n1,2\n3,"4\n', "line 3: the file ends inside a quoted cell"),
        ('{"id": 1}\n{"id": null}', "line 2, record 2: id is null or empty"),
        ('{"data": [{"id": 1}]}', """the record has 'data'; to load the list in it: jq -c '.["data"][]'"""),
        ('{"id": {"0": 1}}', 'in pandas, save with orient="records"'),
        ('{"id": 1, "x": -Infinity}', "line 1, record 1: JSON has no -Infinity"),
        ('{"id": 1, "id": 2}', "the field 'id' appears twice"),
        ('{"id": "\\ud800"}', "line 1: key column 'id'"),
        ('[{"id": 1},\n{"id": 2}', "line 2, record 3: the file ends inside the array"),
        ('[{"id": 1},\n{"id":\n 2,}\n]', "line 3, record 2: "),
        ('// people\n[{"id": 1, "a": 2}]', "line 2 looks like JSON; remove the comments"),
        ('```json\n[\n {\n  "id": 1,\n  "a": 2\n }\n]\n```', "line 2 looks like JSON"),
        ("[[1, 2]]", "expected a JSON object, but found '[1, 2]]'"),
        (gzip.compress(PEOPLE_CSV.encode(), mtime=0)[:-9], "the compressed file is incomplete or corrupt"),
        (zipped({"a.csv": "", "b.csv": ""}), "contains 2 files, such as 'a.csv', 'b.csv'"),
        (zipped({"[Content_Types].xml": "", "xl/workbook.xml": ""}), "the file is a workbook"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_errors_name_the_place_and_the_cause(content: str | bytes, message: str) -> None:
    with pytest.raises(BadInput, match=re.escape(message)):
        load(content)


def test_cell_that_does_not_fit_its_declared_type() -> None:
    with pytest.raises(BadInput, match=r"line 3: x is '1\.5', which is not a valid int"):
        column(["1", "1.5"], types={"x": ColumnType("int")})


@pytest.mark.parametrize("form", ["csv", "array"])
def test_memory_does_not_grow_with_the_file(form: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(csv_rows, "CHUNK_RECORDS", 50)
    monkeypatch.setattr(json_records, "CHUNK_RECORDS", 50)
    monkeypatch.setattr(json_stream, "READ_CHARS", 4096)
    path = tmp_path / "records"

    def peak_bytes(count: int) -> int:
        if form == "csv":
            path.write_text("id,text\n" + "".join(f"{number},{number:x>100}\n" for number in range(count)))
        else:
            path.write_text(json.dumps([{"id": number, "text": f"{number:x>100}"} for number in range(count)]))
        tracemalloc.start()
        try:
            with path.open("rb") as file, read_records(file, RecordOptions(("id",))) as records:
                assert sum(1 for _ in records.rows) == count
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    small = peak_bytes(500)
    assert peak_bytes(5_000) < 1.5 * small


def export(values: list[bytes], form: str) -> tuple[bytes, list[str]]:
    output = io.BytesIO()
    entries = [Entry(b"k", value, 1, 0, 0, 0) for value in values]
    summary = write_records([entries[:1], entries[1:]], output, form)
    return output.getvalue(), summary.warnings


TRICKY_TEXT = st.sampled_from(
    [
        "007",
        "12",
        "1.0",
        "1,5",
        "1,234",
        "NA",
        "true",
        " 1",
        "2026-01-31",
        "a;b",
        "1.234",
        "3.10",
        "2026-01-31 09:00+01",
        "# a",
        '"',
        "\r",
    ]
)
TEXT = TRICKY_TEXT | st.text("'=-1 \t", min_size=1) | st.text(min_size=1)
NUMBERS = st.sampled_from([1.234, 1.5e16]) | st.integers() | st.floats(allow_nan=False, allow_infinity=False)
COLUMNS = st.sampled_from([TEXT, TRICKY_TEXT, NUMBERS, st.booleans(), TEXT | NUMBERS, st.lists(TEXT | NUMBERS)])
RECORDS = st.tuples(COLUMNS, COLUMNS).flatmap(
    lambda columns: st.lists(st.fixed_dictionaries({"a": columns[0] | st.none(), "b": columns[1]}), max_size=4)
)


@given(RECORDS, st.sampled_from(["csv", "json", "array"]))
def test_export_then_load_gives_equal_records(fields: list[dict[str, Any]], form: str) -> None:
    records = [{"id": number} | record for number, record in enumerate(fields)]
    content, warnings = export([json.dumps(record, indent=1).encode() for record in records], form)
    assert list(load(content, **advised_options(warnings)).values()) == records


AWKWARD_WORDS = ["a", "id", "1", "red;green", "x|y", "a,b", "a;b,c", "sep=;", "{", '["', "=1", "Total", "NA"]
AWKWARD_NAMES = st.sampled_from(AWKWARD_WORDS)
AWKWARD_TEXT = st.sampled_from([*AWKWARD_WORDS, "id;a", "a\tb", " ", " 2026-01-31", "id|a\n" * 120]) | st.text(
    'a1,;|\t" \n[{', min_size=1, max_size=5
)
AWKWARD_COLUMNS = st.sampled_from([AWKWARD_TEXT, AWKWARD_TEXT, TRICKY_TEXT, st.integers(0, 2), NUMBERS | TEXT])
AWKWARD_RECORDS = st.dictionaries(AWKWARD_NAMES, AWKWARD_COLUMNS, min_size=1, max_size=3).flatmap(
    lambda columns: st.lists(
        st.fixed_dictionaries({name: cells | st.none() | st.just(name) for name, cells in columns.items()}), max_size=4
    )
)


@settings(max_examples=300)
@given(AWKWARD_RECORDS, st.booleans())
@example([{"1": 1}, {"1": 2}], False)
@example([{"a": "a", "b": "b"}], False)
@example([{"a": " 2026-01-31"}], False)
@example([{"sep=;": "a"}], False)
@example([{"a;b": "1;2", "c": "3"}], False)
@example([{"a": "x;id"}, {"a": "y;z"}], False)
@example([{"a": "x", "b": "id|a\n" * 120}], True)
@example([{"a": "--", "b": None}], False)
def test_awkward_columns_load_as_they_were_exported(records: list[dict[str, Any]], has_id: bool) -> None:
    if has_id:
        records = [record | {"id": number} for number, record in enumerate(records)]
    content, warnings = export([json.dumps(record).encode() for record in records], "csv")
    assert list(load(content, "id" if has_id else "$row", **advised_options(warnings)).values()) == records


@pytest.mark.parametrize("separator", ";|\t,")
def test_single_column_with_separators_needs_no_flags(separator: str) -> None:
    records = [{"colours": f"red{separator}{other}"} for other in ("green", "blue", "grey")]
    content, warnings = export([json.dumps(record).encode() for record in records], "csv")
    assert warnings == []
    assert list(load(content, "$row").values()) == records


@pytest.mark.parametrize("name", ["\ufeffid", "№\u00a0order", "\u200bid"])
def test_header_with_an_invisible_character_is_the_first_line(name: str) -> None:
    content, _ = export([json.dumps({name: 1, "b": 2}).encode()], "csv")
    assert content.decode() == f"{name},b\r\n1,2\r\n"
    assert list(load(content, "b")[b"2"].values()) == [1, 2]


def test_number_beyond_floats_survives_a_round_trip() -> None:
    content, warnings = export([b'{"a":1e400}'], "csv")
    assert list(read(content, "$row", **advised_options(warnings))[0].values()) == [b'{"a":1e400}']


def advised_options(warnings: list[str]) -> dict[str, Any]:
    words = [word for warning in warnings for word in shlex.split(warning.partition(", add ")[2])]
    values = dict(pairwise(words))
    return {
        "types": parse_types([value for flag, value in pairwise(words) if flag == "--type"]),
        "separator": values.get("--separator", ""),
        "header_line": int(values.get("--header-line", 0)),
        "decimal_mark": values.get("--decimal", ""),
        "as_is": "--as-is" in words,
        "unescape": "--unescape" in words,
        "keep_empty": "--keep-empty" in words,
        "keep_headers": "--keep-headers" in words,
    }


def test_formulas_are_escaped_but_numbers_are_not() -> None:
    record = {"@a": "=1+2", "b": -5, "c": "-9.90", "d": "-1+2", "e": "'=1", "f": "'tis", "g": " +1 x"}
    content, warnings = export([json.dumps(record).encode()], "csv")
    assert content == b"'@a,b,c,d,e,f,g\r\n'=1+2,-5,-9.90,'-1+2,''=1,'tis,' +1 x\r\n"
    assert load(content, "@a", **advised_options(warnings)) == {b"=1+2": record}
    assert load(content, "b")[b"-5"]["'@a"] == "'=1+2"
    assert "--unescape" in read(content, "b")[1].warnings[0]


@pytest.mark.parametrize("names", ["a", "ab"])
def test_record_of_nulls_survives_a_round_trip(names: str) -> None:
    records = [dict.fromkeys(names, value) for value in (1, None, 3, None)]
    content, warnings = export([json.dumps(record).encode() for record in records], "csv")
    assert list(load(content, "$row", **advised_options(warnings)).values()) == records
    assert "--keep-empty" in read(content, "$row")[1].warnings[0]


@pytest.mark.parametrize("form", ["csv", "json"])
@pytest.mark.parametrize("part", [UUID(int=7), "2026-01-31", date(2026, 1, 31), 2**63, "12"])
def test_key_survives_a_round_trip(form: str, part: Any) -> None:
    value = json.dumps({"a": part, "b": 1}, default=str)
    output = io.BytesIO()
    summary = write_records([[Entry(key(part, 1), value.encode(), 1, 0, 0, 0)]], output, form)
    assert load(output.getvalue(), "a,b", **advised_options(summary.warnings)) == {key(part, 1): json.loads(value)}


def test_export_checks_each_value_by_itself() -> None:
    with pytest.raises(BadInput, match="is not a JSON object"):
        export([b"{}", b'{"a": [{}', b"{}]}", b"{}, {}, {}"], "json")


def test_plain_times_are_valid_times_of_their_type() -> None:
    days = [f"2025-{month:02}-{day:02}" for month in range(14) for day in range(33)]
    clocks = ["T23:59", " 24:00", "T00:60", "T00:00:60", "T00:00:59.123456789"]
    times = [f"2025-12-31{clock}{zone}" for clock in clocks for zone in ("", "Z", "-23:59", "+24:00")]
    for text in days + times:
        matching = [name for name, pattern in PLAIN_TIMES.items() if pattern.fullmatch(text)]
        assert "".join(matching) in ("", time_type_of(text)), text
    assert sum(bool(PLAIN_TIMES["date"].fullmatch(day)) for day in days) == 365


def test_csv_export_reports_what_it_cannot_keep() -> None:
    content, warnings = export([b'{"a": "", "b.c": 1.10}', b'{"d": "5"}'], "csv")
    assert content == b"a,b.c,d\r\n,1.10,\r\n,,5\r\n"
    assert warnings == [
        "to load this file with the same types, add --type d=str",
        "empty strings and missing fields will load as null: 4 cells, as in 'a'",
        "a load will rename 1 field, such as 'b.c'",
    ]


@pytest.mark.parametrize("form", ["csv", "json", "array"])
@pytest.mark.parametrize("value", [b"5", b"\xff", b'{"a": NaN}', b""])
def test_export_rejects_a_value_that_is_no_record(form: str, value: bytes) -> None:
    with pytest.raises(BadInput, match="the value of key 'k' is not a JSON object"):
        export([b"{}", value], form)
