"""The record of a call, and the details that only its span has. Pure.

Invariant: it has no value, token or error message. Messages can quote keys and values.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from flotta._core.plain_text import single_line

JOB_RUN: Final = "job.run"
ENQUEUE: Final = "t.enqueue"
KEYS_MAX: Final = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class CallInfo:
    """A call that has ended. `str` returns its line in the log. A text that does not apply is empty."""

    operation: str  # the method, such as `get`, `index.scan`, `t.get` or `queue.put`
    table: str = ""
    index: str = ""
    queue: str = ""
    job_id: str = ""  # of a `job.run`
    rows: int | None = None  # the rows or jobs that it returned, counted or wrote; None if that is unknown
    duration_ms: float = 0.0  # with all retries, reruns and waits
    retries: int = 0  # how often a request was sent again after a backoff
    reruns: int = 0  # how often a transaction's function ran again after a conflict
    error: type[BaseException] | None = None  # the class of the exception that it raised
    keys: tuple[bytes, ...] = ()  # only on request: the first 100 keys that were passed to it
    outcome: str = ""  # of a `job.run`: `done`, `released`, `retried`, `dead` or `lost`

    def __str__(self) -> str:
        words = [self.operation]
        for name in ("table", "index", "queue", "job_id", "rows", "retries", "reruns", "keys"):
            value = getattr(self, name)
            if value or (name == "rows" and value is not None):
                words.append(f"{name}={value}")
        if self.error is not None:
            words.append(f"error={self.error.__name__}")
        if self.outcome not in ("", "done"):
            words.append(f"outcome={self.outcome}")
        words.append(f"duration_ms={self.duration_ms:.1f}")
        return single_line(" ".join(words).encode(errors="backslashreplace"))


@dataclass(slots=True)
class SpanDetails:
    """State that a call shares with the observer that creates its span."""

    find_server: Callable[[], str]  # the address to which its client sends requests now
    link: str = ""  # of a run: the `traceparent` that its job carries
    attempt: int = 0  # of a run
    traceparent: str = ""  # of a send, once its span has begun: what its jobs carry
    sent_job_id: str = ""
