"""The numbered lines of a text file, in the encoding that its first bytes indicate, or else the caller's.

Invariant: a byte that is invalid in that encoding is an error, and never becomes another character.
"""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Iterator

from flotta.bulk.fields import BadInput

LINE_CHARS_MAX = 128 << 20  # enough for a value of 16 MiB with every byte written as \u0000
_MARKS = (  # UTF-32 first, because its mark begins with that of UTF-16
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_PACKED = (
    (b"PK\x03\x04", "the file is a workbook or a zip archive; save the sheet as CSV, or unpack the archive"),
    (b"\x1f\x8b", "the file is compressed; unpack it: gunzip -c FILE | flotta load -"),
)
_UNKNOWN_BYTE = re.compile("[\udc80-\udcff]")  # how "surrogateescape" marks invalid bytes


def encoding_of(begin: bytes, otherwise: str = "utf-8") -> str:
    """The encoding given by the byte order mark. UTF-16 without a mark is known by its first character, if that is
    ASCII: one of its two bytes is 0."""
    for mark, encoding in _MARKS:
        if begin.startswith(mark):
            return encoding
    if len(begin) > 1 and 0 in begin[:2] and begin[:2] != b"\0\0":
        return "utf-16-le" if begin[0] else "utf-16-be"
    return otherwise


def numbered_lines(file: io.BufferedReader, otherwise: str = "utf-8") -> Iterator[tuple[int, str]]:
    """Each line with its line end. `otherwise` is the encoding of a file without a byte order mark."""
    begin = file.peek(4)
    for mark, problem in _PACKED:
        if begin.startswith(mark):
            raise BadInput(problem)
    encoding = encoding_of(begin, otherwise)
    text = io.TextIOWrapper(file, encoding, errors="surrogateescape", newline="")
    try:
        number = 1
        while line := _line(text, number, encoding):
            yield number, line
            number += 1
    finally:
        if not file.closed:
            text.detach()  # otherwise this would close the caller's file


def _line(text: io.TextIOWrapper, number: int, encoding: str) -> str:
    try:
        line = text.readline(LINE_CHARS_MAX)
    except UnicodeDecodeError as error:
        raise BadInput(f"line {number}, or one soon after it, is not {_name(encoding)}: {error.reason}") from error
    if len(line) >= LINE_CHARS_MAX:
        raise BadInput(f"line {number} has more than {LINE_CHARS_MAX} characters, the limit")
    if not line.isascii() and (unknown := _UNKNOWN_BYTE.search(line)):
        byte = ord(unknown.group()) - 0xDC00
        raise BadInput(
            f"line {number} contains the byte 0x{byte:02x}, which is not {_name(encoding)}; specify the encoding, e.g. "
            "--encoding cp1252"
        )
    return line


def _name(encoding: str) -> str:
    return encoding.removesuffix("-sig").upper()
