"""A Celery application with results, and its worker: python -m bench.features.celery_app BROKER BACKEND."""

from __future__ import annotations

import sys

from celery import Celery


def _double(number: int) -> int:
    return 2 * number


def _total(numbers: list[int]) -> int:
    return sum(numbers)


def make_app(broker: str, backend: str) -> Celery:
    app = Celery(broker=broker, backend=backend)
    app.task(_double, name="double")
    app.task(_total, name="total")
    return app


if __name__ == "__main__":
    make_app(*sys.argv[1:]).worker_main(["worker", "--concurrency=2", "--without-mingle"])
