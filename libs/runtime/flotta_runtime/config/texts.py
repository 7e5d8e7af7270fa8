"""Reads small text files, environment variables and settings as people save and paste them.

Invariant: a file past a limit is refused before it is parsed.
"""

from __future__ import annotations

import codecs
import errno
import re
from os import PathLike
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pathlib import Path

BYTE_ORDER_MARK = "\ufeff"
FILE_BYTES_MAX = 1 << 20
PEM_BYTES_MAX = 8 << 20
TOML_BYTES_MAX = 128 << 10  # tomllib may need 500 times the size of a file
TOML_DEPTH_MAX = 16  # it needs stack for each bracket, and memory by the square of the parts of a key
AUTHORIZATION_CHARS_MAX = 8_192
# The closing quotes are optional, so that no text is scanned twice.
_TOML_STRING_OR_COMMENT = (
    r'"""(?:\\.?|[^\\])*?(?:"{3,5}|\Z)'
    r"|'{3}.*?(?:'{3,5}|\Z)"
    r'|"(?:\\.|[^"\\\n])*"?'
    r"|'[^'\n]*'?"
    r"|#[^\n]*"
)


def read_limited(path: Path, bytes_max: int = FILE_BYTES_MAX) -> bytes:
    """Raises OSError if the file cannot be read, or is too large. It may be a pipe or a device without an end."""
    with path.open("rb") as file:
        raw = file.read(bytes_max + 1)
    if len(raw) > bytes_max:
        raise OSError(errno.EFBIG, f"it has more than {bytes_max} bytes, the limit")
    return raw


def read_text(path: Path, bytes_max: int = FILE_BYTES_MAX) -> str:
    """Raises OSError like `read_limited`, and UnicodeDecodeError if `decode_text` rejects the bytes."""
    return decode_text(read_limited(path, bytes_max))


def decode_text(raw: bytes) -> str:
    """Accepts UTF-8 with or without a byte order mark (Notepad writes one), and UTF-16 with one (PowerShell)."""
    wide = raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return raw.decode("utf-16" if wide else "utf-8-sig")


def read_toml(path: Path) -> dict[str, Any]:
    """Raises OSError if the file cannot be read, and ValueError if it is not TOML."""
    import tomllib  # every SDK client imports this module, and few read a file

    text = read_text(path, TOML_BYTES_MAX)
    _check_toml_depth(text)
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ValueError(_repeated_key(text) or str(error)) from error


def _check_toml_depth(text: str) -> None:
    structure = re.sub(_TOML_STRING_OR_COMMENT, lambda match: "\n" * match[0].count("\n"), text, flags=re.DOTALL)
    depth = 0
    for number, line in enumerate(structure.split("\n"), 1):
        if any(part.count(".") >= TOML_DEPTH_MAX for part in re.split("[=,]", line)):
            raise ValueError(f"line {number} has a key of more than {TOML_DEPTH_MAX} parts, the limit")
        for bracket in re.findall(r"[][{}]", line):
            depth += 1 if bracket in "[{" else -1
            if depth > TOML_DEPTH_MAX:
                raise ValueError(f"line {number} is nested more than {TOML_DEPTH_MAX} levels deep, the limit")


def _repeated_key(text: str) -> str | None:
    """Describes a top-level key that is set twice, as after a repeated `echo >>`. tomllib does not name the key."""
    first_lines: dict[str, int] = {}
    for number, line in enumerate(text.split("\n"), 1):
        if line.lstrip().startswith("["):
            break
        if match := re.match(r"\s*([\w-]+)\s*=", line):
            first = first_lines.setdefault(match[1], number)
            if first != number:
                return f"{match[1]} is set twice, in lines {first} and {number}; remove one of them"
    return None


def expanded(path: str | PathLike[str]) -> Path:
    """Expands `~`. Raises ValueError if there is no such home directory."""
    from pathlib import Path  # every SDK client imports this module, and few read a file

    try:
        return Path(path).expanduser()
    except RuntimeError as error:
        raise ValueError(f"{str(path)!r} begins with ~, and there is no such home directory") from error


def trimmed(text: str) -> str:
    """Removes white space around the text, and a byte order mark before it."""
    return text.strip().removeprefix(BYTE_ORDER_MARK).strip()


def secret_in(path: str | Path) -> str:
    """The content of a file that contains only a secret. Raises ValueError, which names the path, if there is none."""
    try:
        secret = trimmed(read_text(expanded(path)))
    except OSError as error:
        raise ValueError(f"{path} cannot be read: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise ValueError(f"{path} cannot be read: it is not a text file") from error
    if not secret:
        raise ValueError(f"{path} is empty")
    return secret


def header_value(secret: str) -> str:
    """A secret for a header of `http.client`, which writes text as Latin-1. The result is sent as UTF-8, as curl does.

    Raises ValueError for several lines; the error of `http.client` would show the secret.
    """
    text = trimmed(secret)
    if "\n" in text or "\r" in text:
        raise ValueError("it has several lines")
    return text.encode("utf-8", "surrogateescape").decode("latin-1")
