"""Turns the error that ends a process into text that anybody may read.

Only a StartupError is written for operators. Any other message may quote a user's key or value, so of those only the
class and the system's error are kept.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable, Iterator
from typing import Final

from flotta_runtime.errors import StartupError

REASON_CHARS_MAX: Final = 600
_CAUSES_MAX: Final = 10
_SYSTEM_ERRORS: Final = sorted({os.strerror(number) for number in errno.errorcode}, key=len, reverse=True)


def exit_reason(error: BaseException, secrets: Iterable[str] = ()) -> str:
    chain = list(_causes(error))
    text = next((str(cause) for cause in chain if isinstance(cause, StartupError)), "") or _classify(chain)
    for secret in filter(None, secrets):
        text = text.replace(secret, "***")
    return text[:REASON_CHARS_MAX].encode(errors="replace").decode()  # a path may have bytes that are not UTF-8


def _causes(error: BaseException) -> Iterator[BaseException]:
    cause: BaseException | None = error
    for _ in range(_CAUSES_MAX):
        if cause is None:
            return
        yield cause
        cause = cause.exceptions[0] if isinstance(cause, BaseExceptionGroup) else cause.__cause__


def _classify(chain: list[BaseException]) -> str:
    """RocksDB and the native module report system errors only as text."""
    if any(isinstance(cause, MemoryError) for cause in chain):
        return "it ran out of memory"
    messages = " ".join(map(str, chain))
    system_error = next((f" ({text})" for text in _SYSTEM_ERRORS if text in messages), "")
    return f"{type(chain[-1]).__name__}{system_error}; its log has the details"
