"""The class and the codes of the client's warnings. A call that would give a wrong result raises instead of warning.

Programs filter by the codes, so none is ever renamed or given another meaning. docs/reference/warnings.md lists them.
"""

from __future__ import annotations

import enum
import re
import warnings
from typing import Any

from flotta._pickled_codes import State, with_enum_codes, with_plain_codes


class WarningCode(enum.StrEnum):
    """The kind of a warning. Unlike the rest of its message, a code stays the same in later releases."""

    IGNORED_OPTION = "ignored-option"
    INDEX_INCOMPLETE_ROWS = "index-incomplete-rows"


class FlottaWarning(UserWarning):
    """A call has its documented result, but something in the program or its data needs attention. `code` is its
    `WarningCode`, which also ends the message, in brackets."""

    __module__ = "flotta.errors"  # its public name, for tracebacks and pickles
    code: WarningCode | None = None

    def __init__(self, *args: object, code: WarningCode | None = None) -> None:
        if code is not None:
            self.code = code
            args = (with_code(args[0], code), *args[1:])
        super().__init__(*args)

    def __reduce__(self) -> tuple[Any, ...]:
        return (*super().__reduce__()[:2], with_plain_codes(vars(self), code=WarningCode))

    def __setstate__(self, state: State | None) -> None:
        super().__setstate__(with_enum_codes(state, code=WarningCode))


def with_code(message: object, code: WarningCode) -> str:
    """Python's filters match the start of a message, and programs may filter by its first words. So the code comes
    last, and also first only for a filter that names it.

    A category for each code would not serve `-W`, which Python reads before it can import an installed package.
    """
    text = f"{message} [{code}]"
    for _, pattern, *_ in warnings.filters:
        if isinstance(pattern, re.Pattern):
            if pattern.match(text):
                break
            if pattern.fullmatch(code):
                return f"{code}: {text}"
    return text
