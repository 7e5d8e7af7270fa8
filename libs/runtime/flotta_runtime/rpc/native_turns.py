"""Hands calls of the native server to turn services, and keeps track of the open ones.

A call's duration is measured from the turn that took it to the turn that answered it.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from flotta_cluster import grpc_errors
from flotta_cluster.errors import ServiceError

from flotta_runtime.process import fatal
from flotta_runtime.rpc.call_metrics import CallMetrics, MethodCounts
from flotta_runtime.rpc.handlers import log_unexpected
from flotta_runtime.rpc.native_answers import CODE_NAMES, CODE_NUMBERS, Answers, CallAnswer
from flotta_runtime.rpc.turn_service import TurnCall, TurnService
from flotta_runtime.security import method_access

Unary = tuple[Any, ...]
"""A unary call from the native server: the fields of a `TurnCall`, but `method` counts all methods of the port, and the
last field may be missing."""

_FIELDS = 6  # the fields of a call without attempts
_REFUSED = (CODE_NUMBERS["UNAUTHENTICATED"], method_access.BAD_TOKEN_TEXT, None, None)


@dataclass(slots=True, eq=False)
class _TurnCalls:
    """Calls of one method that arrived in one turn."""

    service: int
    counts: MethodCounts
    began: float


class _TurnMethod:
    """One method of a turn service."""

    __slots__ = ("counts", "guarded", "method", "path", "service", "taken")

    def __init__(self, service: int, method: int, path: str, counts: MethodCounts, *, guarded: bool) -> None:
        self.service = service
        self.method = method
        self.path = path
        self.guarded = guarded
        self.counts = counts
        self.taken = _TurnCalls(service, counts, 0.0)


class TurnServices:
    """All turn services of a port. Their methods have the lowest numbers. Implements `turn_service.Replier`."""

    def __init__(
        self,
        services: Sequence[TurnService],
        access: method_access.Access,
        metrics: CallMetrics | None,
        on_fatal: fatal.OnFatal,
    ) -> None:
        self._services = tuple(services)
        self._access = access
        self._on_fatal = on_fatal
        self._answers: Answers
        self._open: dict[int, _TurnCalls] = {}
        self._passed: set[int] = set()  # in the present turn
        self._routes = [
            _TurnMethod(
                number,
                method,
                path,
                metrics.method("unary", path) if metrics else MethodCounts("unary", path),
                guarded=access.caller_of(path) is method_access.AllowedCaller.CLUSTER,
            )
            for number, service in enumerate(services)
            for method, path in enumerate(service.paths)
        ]

    @property
    def paths(self) -> list[str]:
        """Paths of the methods, in the order of their numbers."""
        return [route.path for route in self._routes]

    @property
    def calls_open(self) -> int:
        """Number of calls whose answers have not left yet."""
        return len(self._open)

    def attach(self, answers: Answers) -> None:
        """Set the receiver of answers, before the first call."""
        self._answers = answers

    def take(self, calls: Sequence[Unary]) -> list[Unary]:
        """Give each service its calls. Methods for the cluster's own processes refuse calls without the internal token.
        Returns the calls for ordinary handlers."""
        routes = self._routes
        opened = self._open
        methods = len(routes)
        groups: list[list[TurnCall]] = [[] for _ in self._services]
        others: list[Unary] = []
        began = time.perf_counter()
        for call in calls:
            if call[1] >= methods:
                others.append(call)
                continue
            route = routes[call[1]]
            if len(call) > _FIELDS and not call[2]:  # further attempts of an open call
                if call[0] in opened:
                    groups[route.service].append(TurnCall(call[0], route.method, *call[2:]))
                continue
            if route.taken.began != began:
                route.taken = _TurnCalls(route.service, route.counts, began)
            route.counts.started += 1
            opened[call[0]] = route.taken
            if route.guarded and not self._access.accepts(call[3]):
                self._answers.put((call[0], *_REFUSED))
                continue
            groups[route.service].append(TurnCall(call[0], route.method, *call[2:]))
        for service, group in zip(self._services, groups, strict=True):
            if group:
                self._give(service, group)
        if self._passed:
            others += [call for call in calls if call[0] in self._passed]
            self._passed.clear()
        return others

    def _give(self, service: TurnService, calls: list[TurnCall]) -> None:
        try:
            service.take(calls, self)
        except BaseException as error:
            text = log_unexpected(service.paths[calls[0].method], error, self._on_fatal)
            answered = self._answers.waiting()
            for call in calls:
                if call.call not in answered and call.call not in self._passed:
                    self._answers.put((call.call, CODE_NUMBERS["INTERNAL"], text, None, None))

    def ended(self, calls: Iterable[int]) -> list[int]:
        """Notify each service of its calls that ended without a response. Returns the calls that belong to no turn
        service."""
        groups: dict[int, list[int]] = {}
        others: list[int] = []
        for call in calls:
            taken = self._open.pop(call, None)
            if taken is None:
                others.append(call)
                continue
            taken.counts.end_many(1, time.perf_counter() - taken.began, "CANCELLED")
            groups.setdefault(taken.service, []).append(call)
        for number, group in groups.items():
            self._services[number].ended(group)
        return others

    # --- turn_service.Replier

    def reply(self, call: int, payload: bytes) -> None:
        self._answers.put((call, payload))

    def park(self, call: int) -> None:
        self._answers.server.park(call)

    def fail(self, call: int, error: ServiceError) -> None:
        code = CODE_NUMBERS[error.grpc_code]
        trailers = grpc_errors.trailers(error)
        self._answers.put((call, code, error.message, None, trailers or None))

    def pass_on(self, call: int) -> None:
        self._open.pop(call).counts.started -= 1  # the handler counts it
        self._passed.add(call)

    def sent(self, answers: Sequence[CallAnswer]) -> None:
        """Count the calls whose answers have left."""
        opened = self._open
        now = time.perf_counter()
        last: _TurnCalls | None = None
        code = "OK"
        calls = 0
        for answer in answers:
            taken = opened.pop(answer[0], None)
            if taken is None:
                continue  # an ordinary handler's call, or one that ended meanwhile
            named = "OK" if len(answer) == 2 else CODE_NAMES.get(answer[1], "UNKNOWN")
            if taken is last and named == code:
                calls += 1
                continue
            if last is not None:
                last.counts.end_many(calls, now - last.began, code)
            last = taken
            code = named
            calls = 1
        if last is not None:
            last.counts.end_many(calls, now - last.began, code)
