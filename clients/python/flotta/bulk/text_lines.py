"""Reads a text file by lines or in blocks, in the encoding of its byte order mark, or else the caller's.

Invariant: a byte that is invalid in that encoding is an error, and never becomes another character.
"""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import chain

from flotta.bulk.fields import BadInput
from flotta.bulk.splitting import BLOCK_CHARS, escaped_size

LINE_BYTES_MAX = 33 << 20
"""Enough for the largest value with every byte escaped. An escape such as \\u0000 counts as two bytes."""
READ_CHARS = 1 << 14  # at once; the error for undecodable text can name only the first of these lines
_MARKS = (  # UTF-32 first, because its mark begins with that of UTF-16
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_ADVICE = "if it is compressed or a workbook, unpack it or save it as CSV"
_UNKNOWN_BYTE = re.compile("[\udc80-\udcff]")  # how "surrogateescape" marks invalid bytes


def encoding_of(begin: bytes, otherwise: str = "utf-8") -> str:
    """The encoding given by the byte order mark."""
    for mark, encoding in _MARKS:
        if begin.startswith(mark):
            return encoding
    return otherwise


class TextSource:
    """A file's text. After at most one `peek`, use either `lines` or `read`."""

    def __init__(self, text: io.TextIOWrapper, encoding: str) -> None:
        self._text = text
        self._encoding = encoding
        self._peeked = ""
        self._line = 1  # of the next character that is returned

    def peek(self, chars: int) -> str:
        """The start of the text, up to its first line that is not blank. It is returned again later."""
        while len(self._peeked) < chars and len(self._peeked.strip()) <= 1:  # a bracket alone says too little
            line = self._decode(self._text.readline, chars)
            if not line:
                break
            if "\0" in line and len(self._peeked) < 2:  # valid in most encodings, but no table begins with it
                raise self._not_text("the file is", "utf-16-le")
            self._peeked += line
        return self._peeked

    def lines(self) -> Iterator[tuple[int, str]]:
        """Each line with its number and its line end."""
        return enumerate(chain.from_iterable(self._blocks_of_lines()), start=1)

    def _blocks_of_lines(self) -> Iterator[list[str]]:
        begin = self._peeked
        is_at_end = False
        while not is_at_end:
            text = self._decode(self._text.read, READ_CHARS)
            is_at_end = len(text) < READ_CHARS
            lines = io.StringIO(begin + text, newline="").readlines()
            unfinished = "" if is_at_end else lines.pop()
            yield self._checked(lines)
            if unfinished:
                line, begin = self._complete(unfinished)
                yield self._checked([line])

    def _checked(self, lines: list[str]) -> list[str]:
        """The next lines, which are counted. BadInput if one has an invalid byte."""
        end = self._line + len(lines)
        if _has_unknown_byte("".join(lines)):
            for line in lines:
                self._reject_unknown_bytes(line)
                self._line += 1
        self._line = end
        return lines

    def _complete(self, block: str) -> tuple[str, str]:
        """The line that starts with `block`, and what had to be read of the next one."""
        line = bytearray()
        size = 0
        while True:
            data = block.encode(errors="surrogatepass")
            size += escaped_size(data)
            if size > LINE_BYTES_MAX:
                raise BadInput(f"line {self._line} has more than {LINE_BYTES_MAX} bytes, the limit")
            line += data
            following = "" if block.endswith("\n") else self._decode(self._text.readline, BLOCK_CHARS)
            if not following or (block.endswith("\r") and following != "\n"):
                return line.decode(errors="surrogatepass"), following
            block = following

    def read(self, chars: int) -> str:
        """About this many characters; none at the end."""
        text = self._peeked + self._decode(self._text.read, chars)
        self._peeked = ""
        if _has_unknown_byte(text):
            self._reject_unknown_bytes(text)
        self._line += text.count("\n")
        return text

    def _decode(self, read: Callable[[int], str], chars: int) -> str:
        try:
            return read(chars)
        except UnicodeDecodeError as error:
            problem = f"is not {_name(self._encoding)}: {error.reason}"
            raise BadInput(f"line {self._line}, or one soon after it, {problem}") from error
        except OSError as error:
            raise BadInput(f"line {self._line} cannot be read: {error}") from error

    def _reject_unknown_bytes(self, text: str) -> None:
        unknown = _UNKNOWN_BYTE.search(text)
        if unknown is None:
            return
        line = self._line + text.count("\n", 0, unknown.start())
        byte = ord(unknown.group()) - 0xDC00
        raise self._not_text(f"line {line} contains the byte 0x{byte:02x}, which is", "cp1252")

    def _not_text(self, subject: str, example: str) -> BadInput:
        advice = f"specify the encoding, e.g. --encoding {example}; {_ADVICE}"
        return BadInput(f"{subject} not {_name(self._encoding)}; {advice}")


@contextmanager
def text_source(file: io.BufferedReader, otherwise: str = "utf-8") -> Iterator[TextSource]:
    """Open a binary file as text. `otherwise` is the encoding of a file without a byte order mark."""
    encoding = encoding_of(file.peek(4), otherwise)
    text = io.TextIOWrapper(file, encoding, errors="surrogateescape", newline="")
    try:
        yield TextSource(text, encoding)
    finally:
        if not file.closed:
            text.detach()  # otherwise this would close the caller's file


def _has_unknown_byte(text: str) -> bool:
    return not text.isascii() and bool(_UNKNOWN_BYTE.search(text))


def _name(encoding: str) -> str:
    return encoding.removesuffix("-sig").upper()
