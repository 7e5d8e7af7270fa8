"""Escapes CSV cells that a spreadsheet would run as formulas (CSV injection). Pure.

Invariant: `unescape(escape(text)) == text`. So a formula that already follows apostrophes gets another one.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

_NEGATIVE_NUMBER = r"-[0-9]+(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?\Z"
_SIGNS = r"=+\-@\uff1d\uff0b\uff0d\uff20"  # also the full-width ones
_START = rf"(?!{_NEGATIVE_NUMBER})(?:[\t\r\n]|\s*[{_SIGNS}])"
FORMULA: Final = re.compile(_START)
ESCAPED: Final = re.compile(f"'+{_START}")
_NEEDS_ESCAPE = re.compile(f"'*{_START}")
_MAY_NEED_ESCAPE = re.compile(rf"\0['\s{_SIGNS}]")


def escape(text: str) -> str:
    return f"'{text}" if _NEEDS_ESCAPE.match(text) else text


def escape_all(texts: Sequence[str]) -> Sequence[str]:
    """Returns the same sequence if no text starts like a formula."""
    return list(map(escape, texts)) if _MAY_NEED_ESCAPE.search("\0" + "\0".join(texts)) else texts


def unescape(cell: str) -> str:
    return cell[1:] if ESCAPED.match(cell) else cell
