"""Gives the SDK's warnings."""

from __future__ import annotations

import sys
import warnings
from typing import Any, Final

_ENTRIES_MAX: Final = 1_024
_REGISTRIES: Final[dict[str, dict[Any, Any]]] = {}  # by file name


def warn(warning: Warning) -> None:
    """Attributes the warning to the program's line that called the SDK.

    Python records each text that it has shown in the caller's module, permanently. Some texts have counts and keys,
    so they go to registries with a bound.
    """
    frame = sys._getframe()
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith("flotta."):
        frame = frame.f_back
    filename = frame.f_code.co_filename
    registry = _REGISTRIES.setdefault(filename, {})
    if len(registry) >= _ENTRIES_MAX:
        registry.clear()
    module = frame.f_globals.get("__name__", "<string>")
    warnings.warn_explicit(warning, type(warning), filename, frame.f_lineno, module, registry)
