"""The default of arguments that widen a call when they are omitted, but not when they are None or empty."""

from __future__ import annotations

from typing import Any, Final


class _Omitted:
    def __repr__(self) -> str:
        return "..."

    def __reduce__(self) -> str:
        """A copy of a call's arguments must hold the same object."""
        return "OMITTED"


OMITTED: Final[Any] = _Omitted()
