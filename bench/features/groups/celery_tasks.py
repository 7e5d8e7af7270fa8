"""Celery's tasks with results. The worker counts as a client."""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from functools import cached_property
from typing import Any

from bench.features.cases import TIMEOUT_S, Cases, FlottaCases, RedisCases, expect
from bench.harness.systems import processes

USUAL_TASKS = 30


class Tasks(Cases, ABC):
    @abstractmethod
    def urls(self) -> tuple[str, str]:
        """The URLs of the broker and of the result backend."""

    @cached_property
    def _app(self) -> Any:
        from bench.features import celery_app

        urls = self.urls()
        worker = [sys.executable, "-m", celery_app.__name__, *urls]
        self.resources.enter_context(processes(self.folder, {"worker": worker}, self.environment()))
        app = self.resources.enter_context(celery_app.make_app(*urls))
        expect(app.tasks["double"].delay(1).get(TIMEOUT_S), 2)
        return app

    def time_result(self) -> None:
        double = self._app.tasks["double"]
        numbers = range(self.inputs.size(USUAL_TASKS))
        with self.timed(len(numbers), "tasks"):
            results = [double.delay(number).get(TIMEOUT_S) for number in numbers]
        expect(results, [2 * number for number in numbers])

    def time_chord(self) -> None:
        from celery import chord

        tasks = self._app.tasks
        numbers = range(self.inputs.size(USUAL_TASKS))
        with self.timed(len(numbers), "tasks"):
            total = chord([tasks["double"].s(number) for number in numbers])(tasks["total"].s()).get(TIMEOUT_S)
        expect(total, 2 * sum(numbers))


class OnFlotta(Tasks, FlottaCases):
    def urls(self) -> tuple[str, str]:
        return self.url("broker"), self.url("results")


class OnRedis(Tasks, RedisCases):
    def urls(self) -> tuple[str, str]:
        return self.server.address, self.server.address


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "Redis": OnRedis}
