"""The arguments with which a kombu queue is declared, under RabbitMQ's names, and the result of that.

The arguments matter only once a queue is used as a stored one. Celery also sets them on its queues for control and
events, whose messages go straight to a listener.

`queue_declare` counts the ready messages, and those that wait for their group, when the program first reads
`message_count`, or at once with `passive=True`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from amqp.protocol import queue_declare_ok_t

from flotta import InvalidArgumentError

_LIMITS = {"x-max-length": "max_length", "x-max-length-bytes": "max_length_bytes"}


@dataclass(frozen=True)
class QueueArguments:
    """The arguments with which a queue was declared."""

    declared: Mapping[str, Any] = field(default_factory=dict)
    is_auto_delete: bool = False

    @property
    def message_ttl_s(self) -> float:
        ttl_ms: float = self.declared.get("x-message-ttl", math.inf)
        return ttl_ms / 1000

    def check(self, queue: str) -> None:
        """Refuse what a stored queue would not do."""
        if problem := self._find_problem():
            raise InvalidArgumentError(f"queue {queue!r}: {problem}")

    def _find_problem(self) -> str:
        for argument, name in _LIMITS.items():
            if argument in self.declared:
                return f"{name} is not supported; remove it, and bound the backlog with message_ttl"
        # Celery's rpc:// backend sets `expires` on its reply queues, whose names are never used again.
        if "x-expires" in self.declared and not self.is_auto_delete:
            return "expires is not supported, because an unused queue keeps its messages; use message_ttl instead"
        if "x-message-ttl" not in self.declared:
            return ""
        ttl_ms = self.declared["x-message-ttl"]
        if not isinstance(ttl_ms, int | float) or not ttl_ms > 0:
            return "message_ttl must be a number above 0"
        if "x-dead-letter-exchange" in self.declared:
            return "expired messages cannot go to an x-dead-letter-exchange; delay tasks with countdown or eta"
        return ""


class Declaration(Sequence[Any]):
    """The result of declaring a kombu queue.

    Like `queue_declare_ok_t`, but counts the messages when that number is first read. Every producer declares its
    queues and ignores the number, and counting a backlog takes long.
    """

    consumer_count = 0  # as with kombu's other virtual transports

    def __init__(self, queue: str, count_messages: Callable[[], int]) -> None:
        self.queue = queue
        self._count_messages = count_messages

    @cached_property
    def message_count(self) -> int:
        return self._count_messages()

    def __getitem__(self, index: int | slice) -> Any:
        if isinstance(index, slice):
            return tuple(self)[index]
        return getattr(self, queue_declare_ok_t._fields[index])

    def __len__(self) -> int:
        return len(queue_declare_ok_t._fields)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, tuple | Declaration) and tuple(self) == tuple(other)

    def __repr__(self) -> str:
        return f"<declaration of queue {self.queue!r}>"
