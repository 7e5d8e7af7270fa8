"""Issues the SDK's warnings at the program's line, which it finds by walking up the frames.

`warnings.warn` cannot replace this. The depth of the SDK's calls varies, `skip_file_prefixes` needs Python 3.12, and
its registry has no bound. docs/reference/indexes.md promises the line, and `test_index_warnings.py` checks the file.
"""

from __future__ import annotations

import sys
import warnings
from types import FrameType
from typing import Any, Final

_ENTRIES_MAX: Final = 1_024
_REGISTRIES: Final[dict[str, dict[Any, Any]]] = {}  # by file name


def _is_in_sdk(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__", "")).startswith("flotta.")


def warn(warning: Warning) -> None:
    """Attributes the warning to the program's line that called the SDK.

    Python records each text that it has shown in the caller's module, permanently. Some texts have counts and keys,
    so they go to registries with a bound.
    """
    frame = sys._getframe()
    while frame.f_back is not None and _is_in_sdk(frame):
        frame = frame.f_back
    filename = frame.f_code.co_filename
    registry = _REGISTRIES.setdefault(filename, {})
    if len(registry) >= _ENTRIES_MAX:
        registry.clear()
    module = frame.f_globals.get("__name__", "<string>")
    warnings.warn_explicit(warning, type(warning), filename, frame.f_lineno, module, registry)
