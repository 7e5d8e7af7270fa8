"""Splits JSON Lines, consecutive objects, or an array of any size into its objects, with one chunk in memory."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any, NoReturn

from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_runtime import library_errors

from flotta.bulk.fields import BadInput
from flotta.bulk.json_text import syntax_hint, unique_members
from flotta.bulk.splitting import JsonExtent
from flotta.bulk.text_lines import TextSource

READ_CHARS = 1 << 18
_SPACE = re.compile(r"[ \t\r\n\ufeff]*")  # joined files may have further byte order marks
_STRING_OR_NAN = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|NaN')

JsonRecord = tuple[int, dict[str, Any], str]
"""One object of a JSON file: its line, its fields, and its text. Numbers with a fraction or an exponent are Decimals.
The text is as in the file, but on one line, and with null for NaN."""


class JsonStream:
    """Splits a JSON file of any size into its objects. `on_nan` gets the line of each one that has a NaN."""

    def __init__(self, source: TextSource, on_nan: Callable[[int], None]) -> None:
        self._source = source
        self._on_nan = on_nan
        self._buffer = ""
        self._position = 0
        self._line = 1  # at `_position`
        self._records = 0
        self._has_nan = False
        self._decoder = json.JSONDecoder(
            object_pairs_hook=unique_members, parse_float=Decimal, parse_constant=self._parse_constant
        )

    def __iter__(self) -> Iterator[JsonRecord]:
        while character := self._peek():
            if character == "[":
                yield from self._array()
            else:
                yield self._record(character)

    def _array(self) -> Iterator[JsonRecord]:
        self._position += 1
        if (character := self._peek()) != "]":
            yield self._record(character)
        while (character := self._peek()) == ",":
            self._position += 1
            if (character := self._peek()) == "]":
                self._fail("remove the trailing comma")
            yield self._record(character)
        if not character:
            self._fail("the file ends inside the array; is it complete?")
        if character != "]":
            self._fail("expected a comma or ] before it")
        self._position += 1

    def _peek(self) -> str:
        """Skips white space. Returns the next character, or an empty string at the end."""
        while True:
            space = _SPACE.match(self._buffer, self._position)
            assert space is not None
            self._line += space.group().count("\n")
            self._position = space.end()
            if self._position < len(self._buffer) or not self._read_more():
                return self._buffer[self._position : self._position + 1]

    def _read_more(self) -> bool:
        """For a buffer that has been read to its end. False at the end of the file."""
        self._buffer = self._source.read(READ_CHARS)
        self._position = 0
        return bool(self._buffer)

    def _read_record(self) -> bool:
        """Extend the buffer to the end of the current record, without parsing it. False if there is nothing to add."""
        extent = JsonExtent()
        parts = [self._buffer[self._position :]]
        size = len(parts[0].encode())
        while not extent.ends_in(parts[-1]):
            if size >= VALUE_BYTES_MAX:
                self._fail(f"it has more than {VALUE_BYTES_MAX} bytes, the limit")
            part = self._source.read(min(READ_CHARS, VALUE_BYTES_MAX - size))
            if not part:
                break
            parts.append(part)
            size += len(part.encode())
        self._buffer = "".join(parts)
        self._position = 0
        return len(parts) > 1

    def _record(self, first_character: str) -> JsonRecord:
        if first_character != "{":
            excerpt = self._buffer[self._position : self._position + 20].partition("\n")[0]
            if excerpt.startswith(("#", "//", "/*")):
                self._fail("JSON does not allow comments; remove them")
            self._fail(
                f"expected a JSON object, but found {excerpt!r}" if excerpt else "the file ends; is it complete?"
            )
        fields, end = self._decode()
        text = self._buffer[self._position : end]
        line = self._line
        self._position = end
        self._records += 1
        if "\n" in text:  # never inside a string
            self._line += text.count("\n")
            text = "".join(map(str.strip, text.split("\n")))
        if self._has_nan:
            text = _STRING_OR_NAN.sub(_null_for_nan, text)
            self._on_nan(line)
        return line, fields, text

    def _decode(self) -> tuple[dict[str, Any], int]:
        while True:
            self._has_nan = False
            try:
                return self._decoder.raw_decode(self._buffer, self._position)
            except json.JSONDecodeError as error:
                self._extend_or_fail(error)
            except RecursionError:
                self._fail("it is nested too deeply")
            except ArithmeticError:
                self._fail("a number's exponent is too large")
            except ValueError as error:
                self._fail(str(error))

    def _extend_or_fail(self, error: json.JSONDecodeError) -> None:
        """No token spans lines, so only an error in the buffer's last line can be due to the buffer's end."""
        lines_before = self._buffer.count("\n", self._position, error.pos)
        is_in_last_line = self._buffer.find("\n", error.pos) < 0
        if is_in_last_line and self._read_record():
            return
        problem = library_errors.json_problem(error.msg) + syntax_hint(error)
        if is_in_last_line:
            problem += "; is the file complete?"
        self._line += lines_before
        self._fail(problem)

    def _parse_constant(self, name: str) -> None:
        """Python's `json` writes these, but they are not JSON."""
        if name != "NaN":
            raise ValueError(f"JSON has no {name}; replace it with null or a string")
        self._has_nan = True

    def _fail(self, problem: str) -> NoReturn:
        raise BadInput(f"line {self._line}, record {self._records + 1}: {problem}")


def _null_for_nan(token: re.Match[str]) -> str:
    return "null" if token.group() == "NaN" else token.group()
