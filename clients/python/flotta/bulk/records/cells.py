"""The meaning of one CSV cell: what it looks like, and its JSON as a given type. Pure.

Invariant: a number keeps its digits. It never passes through a float, so nothing is rounded.
"""

from __future__ import annotations

import enum
import json
import math
import re
from collections.abc import Callable
from datetime import UTC, date, datetime, tzinfo
from decimal import Decimal
from functools import partial
from json.encoder import encode_basestring
from typing import Final, NamedTuple
from uuid import UUID

from flotta.bulk.json_text import parse_strictly
from flotta.bulk.records.options import TIME_TYPES, ColumnType

MISSING: Final = frozenset(("", "NA", "N/A", "n/a", "#N/A", "<NA>", "NaN", "nan", "NaT", "NULL", "null", "None", r"\N"))
"""How R, pandas, Excel and databases write a missing value. In a column of text, only the empty cell is null."""
WHOLE_DIGITS_MAX: Final = 15
"""Longer numbers are ids, which spreadsheets and JavaScript would round."""
FLOAT_DIGITS: Final = 17
ID_EXPONENTS: Final = range(11, 30)
"""Spreadsheets round an id of 12 digits or more, and write it with an exponent."""
TYPED_CELL_CHARS_MAX: Final = 64
"""A longer cell is text."""

PLAIN_INT: Final = re.compile(r"0|-?[1-9][0-9]{0,14}")
PLAIN_FLOAT: Final = re.compile(r"(?=.{1,18}\Z)-?(?:0|[1-9][0-9]{0,14})(?:\.[0-9]+)?")
"""The usual cells of number columns. They are their own JSON."""
_DAY = r"(?:0[1-9]|1[0-2])-(?:0[1-9]|1[0-9]|2[0-8])|(?:0[13-9]|1[0-2])-(?:29|30)|(?:0[13578]|1[02])-31"
_DATE = rf"[1-9][0-9]{{3}}-(?:{_DAY})"  # without February 29
_MINUTE = r"(?:[01][0-9]|2[0-3]):[0-5][0-9]"
_TIME = rf"{_DATE}[T ]{_MINUTE}(?::[0-5][0-9](?:\.[0-9]{{1,9}})?)?"
PLAIN_TIMES: Final = {
    "date": re.compile(_DATE),
    "naive_datetime": re.compile(_TIME),
    "datetime": re.compile(rf"{_TIME}(?:Z|[+-]{_MINUTE})"),
}
"""The usual cells of each type of time. They are valid, and stored as they are."""

_NUMBER = re.compile(
    r"(?P<sign>[+-]?)(?=[.,]?\d)(?P<whole>\d*)(?:(?P<mark>[.,])(?P<fraction>\d*))?(?P<exponent>[eE][+-]?\d{1,3})?",
    re.ASCII,
)
_GROUPED = {
    ".": re.compile(r"[+-]?[1-9]\d{0,2}(?:[, '\u2019\u00a0\u202f]\d{3})+(?:\.\d*)?", re.ASCII),
    ",": re.compile(r"[+-]?[1-9]\d{0,2}(?:[. '\u2019\u00a0\u202f]\d{3})+(?:,\d*)?", re.ASCII),
}
_GROUP_SEPARATOR = {".": re.compile(r"[^\d.+-]"), ",": re.compile(r"[^\d,+-]")}
_ISO_TIME = re.compile(
    r"\d{4}-\d\d-\d\d(?P<time>[T ]\d\d:\d\d(?::\d\d(?:\.\d{1,9})?)?(?P<zone>Z|[+-]\d\d(?::?[0-5]\d)?)?)?", re.ASCII
)
SHORT_OFFSET: Final = re.compile(r"(:[\d.]+[+-]\d\d)(\d\d)?\Z", re.ASCII)
"""A zone without a colon, such as PostgreSQL's `+01`. RFC 3339 does not allow it, and most parsers refuse it."""
_OTHER_DATES = (
    r"\d{1,4}([./-])\d{1,2}\1\d{2,4}",  # 31/01/2026
    r"\d{1,2}[ -][A-Z][a-z]{2,8}[ -]\d{2,4}",  # 31 Jan 2026
    r"[A-Z][a-z]{2,8} \d{1,2},? \d{4}",  # Jan 31, 2026
)
_OTHER_TIME = re.compile(rf"(?:{'|'.join(_OTHER_DATES)})(?:[T ,].*)?", re.ASCII)
_AMOUNT = re.compile(r"-?[$€£¥]\s?-?\d[\d.,]*|-?\d[\d.,]*\s?[$€£¥%]")
_OCTET = r"(?:25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)"
_IP_ADDRESS = re.compile(rf"{_OCTET}(?:\.{_OCTET}){{3}}", re.ASCII)
_BOOLEANS = {"true": "true", "false": "false"}
_DECLARED_BOOLEANS = _BOOLEANS | {"1": "true", "0": "false", "yes": "true", "no": "false", "t": "true", "f": "false"}


class ZoneError(ValueError):
    """A valid time whose zone is missing, unwanted or unclear. The message follows "which"."""


class Notation(enum.Enum):
    """The notation of a number in a CSV cell: its decimal mark and thousands separator."""

    PLAIN = enum.auto()  # 1234
    POINT = enum.auto()  # 1.5
    COMMA = enum.auto()  # 1,5
    POINT_OR_THOUSANDS = enum.auto()  # 1.234
    COMMA_OR_THOUSANDS = enum.auto()  # 1,234
    THOUSANDS = enum.auto()  # 1,234.5
    GROUPED = enum.auto()  # 1,234.5, and the decimal mark is known
    GROUPED_OR_ADDRESS = enum.auto()  # 192.168.100.200, and the decimal mark is a comma
    EXPONENT_OR_CODE = enum.auto()  # 1234e56
    EXPONENT_OR_ROUNDED = enum.auto()  # 4.00638E+12


class Shape(NamedTuple):
    """The apparent type of a CSV cell, and its notation if it is a number."""

    type: str
    notation: Notation = Notation.PLAIN


TEXT: Final = Shape("str")
OTHER_TIME: Final = Shape("other_time")
"""Text that looks like a date, but is not in ISO 8601."""
AMOUNT: Final = Shape("amount")
"""Text that is a number with a currency or percent sign."""


def shape_of(cell: str, decimal_mark: str = "") -> Shape:
    """The shape of a cell that is not missing."""
    text = cell.strip()
    if len(text) > TYPED_CELL_CHARS_MAX:
        return TEXT
    if text.lower() in _BOOLEANS:
        return Shape("bool")
    if time_type := time_type_of(text):
        return Shape(time_type)
    if number := _match_number(text, decimal_mark):
        notation = _grouping(text, decimal_mark) if decimal_mark else _notation(number)
        if not _is_lossless(number):
            return Shape("str", notation)  # which matters if the column is declared to have numbers
        return Shape("int" if _is_whole(number) else "float", _exponent_notation(number) or notation)
    if not decimal_mark and any(pattern.fullmatch(text) for pattern in _GROUPED.values()):
        return Shape("float", Notation.THOUSANDS)
    if _AMOUNT.fullmatch(text):
        return AMOUNT
    return OTHER_TIME if _OTHER_TIME.fullmatch(text) else TEXT


def time_type_of(text: str) -> str:
    """The type of a date or time in ISO 8601. Empty for any other text."""
    match = _ISO_TIME.fullmatch(text)
    if match is None:
        return ""
    try:
        datetime.fromisoformat(text)
    except ValueError:
        return ""
    if not match["time"]:
        return "date"
    return "datetime" if match["zone"] else "naive_datetime"


def json_encoder(column_type: ColumnType) -> Callable[[str], str]:
    """The function that gives the JSON of a cell that is not missing. It raises ValueError if the cell does not fit."""
    if column_type.name in TIME_TYPES:
        return partial(_time_json, column_type)
    encoders: dict[str, Callable[[str], str]] = {
        "str": encode_basestring,
        "int": partial(_int_json, column_type.decimal_mark),
        "float": partial(_float_json, column_type.decimal_mark),
        "decimal": partial(_decimal_json, column_type.decimal_mark),
        "bool": _bool_json,
        "uuid": _uuid_json,
        "json": _nested_json,
    }
    return encoders[column_type.name]


def _match_number(text: str, decimal_mark: str) -> re.Match[str] | None:
    text = text.replace("\u2212", "-")  # the typographic minus sign
    if decimal_mark and _GROUPED[decimal_mark].fullmatch(text):
        text = _GROUP_SEPARATOR[decimal_mark].sub("", text)
    number = _NUMBER.fullmatch(text)
    if number and decimal_mark and number["mark"] not in (None, decimal_mark):
        return None
    return number


def _is_lossless(number: re.Match[str]) -> bool:
    """False for `007`, a phone number, a code such as `3E8`, and more digits than a float has."""
    whole = number["whole"]
    if number["sign"] == "+" or len(whole) > WHOLE_DIGITS_MAX:
        return False
    if len(whole) > 1 and whole.startswith("0"):
        return False
    exponent = number["exponent"]
    is_bare_exponent = bool(exponent) and not number["mark"] and exponent[1].isdigit()
    if is_bare_exponent and (exponent.startswith("E") or whole == "0"):  # but R writes 1000 as 1e3
        return False
    digits = (whole + (number["fraction"] or "")).strip("0")
    text = _number_text(number)
    rounded = float(text)
    if not math.isfinite(rounded) or (digits and not rounded):
        return False
    if len(digits) <= FLOAT_DIGITS:
        return True
    return Decimal(f"{rounded:.{len(digits) - 1}e}") == Decimal(text)  # NumPy prints floats with 19 digits


def _is_whole(number: re.Match[str]) -> bool:
    return not number["exponent"] and not (number["fraction"] or "").strip("0")


def _exponent_notation(number: re.Match[str]) -> Notation | None:
    """For a number whose exponent gives it a second reading."""
    exponent = number["exponent"]
    if not exponent or exponent[1] == "-":
        return None
    if exponent[1] != "+":
        return None if number["mark"] else Notation.EXPONENT_OR_CODE
    power = int(exponent[1:])
    decimals = len(number["fraction"] or "")
    is_exact = decimals >= power or (not decimals and exponent[0] == "e")  # R writes 10**12 as 1e+12
    return Notation.EXPONENT_OR_ROUNDED if power in ID_EXPONENTS and not is_exact else None


def _grouping(text: str, decimal_mark: str) -> Notation:
    if not _GROUPED[decimal_mark].fullmatch(text):
        return Notation.PLAIN
    return Notation.GROUPED_OR_ADDRESS if _IP_ADDRESS.fullmatch(text) else Notation.GROUPED


def _notation(number: re.Match[str]) -> Notation:
    mark = number["mark"]
    if mark is None:
        return Notation.PLAIN
    other_mark = "," if mark == "." else "."
    if _GROUPED[other_mark].fullmatch(number.string):
        return Notation.POINT_OR_THOUSANDS if mark == "." else Notation.COMMA_OR_THOUSANDS
    return Notation.POINT if mark == "." else Notation.COMMA


def _number_text(number: re.Match[str]) -> str:
    """In JSON's grammar."""
    sign = number["sign"].removeprefix("+")
    whole = number["whole"].lstrip("0") or "0"
    fraction = f".{number['fraction']}" if number["fraction"] else ""
    return f"{sign}{whole}{fraction}{number['exponent'] or ''}"


def _float_json(decimal_mark: str, cell: str) -> str:
    number = _match_number(cell.strip(), decimal_mark)
    if number is None:
        raise ValueError("not a number")
    text = _number_text(number)
    if not math.isfinite(float(text)):
        raise ValueError("too large")
    return text


def _decimal_json(decimal_mark: str, cell: str) -> str:
    """A string, as pydantic stores a Decimal. Most readers would round a JSON number."""
    return f'"{_float_json(decimal_mark, cell)}"'


def _int_json(decimal_mark: str, cell: str) -> str:
    exact = Decimal(_float_json(decimal_mark, cell))
    if exact != int(exact):
        raise ValueError("not a whole number")
    return str(int(exact))


def _bool_json(cell: str) -> str:
    text = _DECLARED_BOOLEANS.get(cell.strip().lower())
    if text is None:
        raise ValueError("not a boolean")
    return text


def _uuid_json(cell: str) -> str:
    return f'"{UUID(cell.strip())}"'


def _time_json(column_type: ColumnType, cell: str) -> str:
    text = cell.strip()
    if column_type.time_format:
        moment = datetime.strptime(text, column_type.time_format)  # noqa: DTZ007
        text = date.isoformat(moment) if column_type.name == "date" else moment.isoformat()
    time_type = time_type_of(text)
    if time_type == "naive_datetime" and column_type.name == "datetime":
        text = _in_zone(text, column_type.zone)
    elif time_type == "datetime" and column_type.name == "naive_datetime":
        raise ZoneError("has a time zone; use the type datetime")
    elif time_type != column_type.name:
        raise ValueError("not in ISO 8601")
    elif offset := SHORT_OFFSET.search(text):
        text = f"{text[: offset.end(1)]}:{offset[2] or '00'}"
    return f'"{text}"'


def _in_zone(text: str, zone: tzinfo | None) -> str:
    if zone is None:
        raise ZoneError("has no time zone; use the type naive_datetime, or for CSV, pass one as in --zone Europe/Oslo")
    moment = datetime.fromisoformat(text).replace(tzinfo=zone)
    if moment.utcoffset() != moment.replace(fold=1).utcoffset():
        advice = "add its offset, pass a fixed one as in --zone +01:00, or use the type naive_datetime"
        raise ZoneError(f"the clocks of {zone} skip or repeat; {advice}")
    offset = moment.strftime("%z")
    if len(offset) == len("+0100"):
        return f"{text}{offset[:3]}:{offset[3:]}"
    try:
        return moment.astimezone(UTC).isoformat()  # historical offsets have seconds, which ISO 8601 does not allow
    except OverflowError as error:
        raise ZoneError(
            "is before the year 1 in UTC; if it means that there is no value, pass it with --null"
        ) from error


def _nested_json(cell: str) -> str:
    try:
        parse_strictly(cell)
    except (json.JSONDecodeError, RecursionError) as error:
        raise ValueError("not JSON") from error
    return cell.strip()
