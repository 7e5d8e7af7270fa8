"""Turns the error that ends a process into text that anybody may read.

Only sentences that were written for operators are kept. Any other message may have a password, or a user's key or
value, so it is reduced to its class and the system's error. That also holds where such a sentence quotes one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from flotta_cluster.errors import ServiceError
from flotta_cluster.health.public_text import MASK, mask_urls

from flotta_runtime.errors import OperatorError, StartupError
from flotta_runtime.system_errors import SYSTEM_ERRORS, system_error_note
from flotta_runtime.tls.tls_files import TlsError

REASON_CHARS_MAX: Final = 600
_CAUSES_MAX: Final = 10
_FOR_OPERATORS: Final = (OperatorError, ServiceError, TlsError)


def exit_reason(error: BaseException, secrets: Iterable[str] = ()) -> str:
    chain = list(_causes(error))
    refusal = next((cause for cause in chain if isinstance(cause, StartupError)), None)
    text = _classify(chain) if refusal is None else _without_quotation(refusal)
    for secret in filter(None, secrets):
        text = text.replace(secret, MASK)
    text = mask_urls(text)[:REASON_CHARS_MAX]
    return text.encode(errors="replace").decode()  # a path may have bytes that are not UTF-8


def _without_quotation(refusal: StartupError) -> str:
    """The sentence, up to where it first quotes an error that was not written for operators."""
    text = str(refusal)
    foreign = [cause for cause in _causes(refusal) if not isinstance(cause, _FOR_OPERATORS)]
    starts = [text.index(quotation) for cause in foreign for quotation in _quotations(cause) if quotation in text]
    return text[: min(starts)] + _classify(foreign) if starts else text


def _quotations(error: BaseException) -> list[str]:
    """The forms in which a sentence may quote an error."""
    forms = [f"{type(error).__name__}: {error}", repr(error), str(error)]
    if isinstance(error, OSError) and error.strerror:
        forms.append(str(error.strerror))
    return [form for form in forms if form and form not in SYSTEM_ERRORS]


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
    system_error = system_error_note(" ".join(map(str, chain)))
    return f"{type(chain[-1]).__name__}{system_error}; its log has the details"
