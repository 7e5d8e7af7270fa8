"""Scrapes match the Prometheus library's output, and do not block requests."""

from __future__ import annotations

import asyncio

import pytest
from flotta_runtime.monitoring import scraping
from flotta_runtime.monitoring.metrics import Metrics
from prometheus_client import generate_latest

pytestmark = pytest.mark.slow


def full() -> Metrics:
    """Thousands of series of each type."""
    metrics = Metrics("test")
    counter = metrics.counter("flotta_test_total", "With a \\ and\na line end.", ("kind",))
    histogram = metrics.histogram("flotta_test_seconds", "How long.", ("kind",))
    for number in range(300):
        counter.labels(f'"{number}"\n').inc(number)
        histogram.labels(number).observe(number)
    metrics.read_counter("flotta_read_total", "Read.", lambda: 5)
    metrics.loop_histogram("flotta_loop_seconds", "Of the loop.", (1, 2)).observe(1)
    metrics.gauge("flotta_empty", "Without a series.", ("kind",))
    return metrics


def steady(text: bytes) -> list[bytes]:
    """Without what changes from moment to moment."""
    changing = (b"process_", b"python_gc_", b"flotta_asyncio_tasks")
    return [line for line in text.split(b"\n") if not line.startswith(changing)]


async def test_output_matches_the_prometheus_library() -> None:
    metrics = full()
    assert steady(await metrics.scraped()) == steady(generate_latest(metrics.registry)) == steady(metrics.render())


async def test_scrape_yields_to_other_tasks(monkeypatch) -> None:
    monkeypatch.setattr(scraping, "STEP_S", 0)
    metrics, turns = full(), 0

    async def serve() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    serving = asyncio.create_task(serve())
    await metrics.scraped()
    serving.cancel()
    assert turns > 300 * 17 / scraping.CHUNK_SAMPLES
