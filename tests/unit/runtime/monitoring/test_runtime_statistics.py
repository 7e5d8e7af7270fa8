"""The last hour of a process's statistics, and who may read them."""

from __future__ import annotations

from math import isnan, nan
from typing import Any

import grpc.aio
import pytest
from flotta_proto.flotta.figures_pb2 import ReadFiguresRequest
from flotta_proto.flotta.figures_pb2_grpc import FiguresStub
from flotta_runtime.rpc.server import build_server, channel, service_of
from flotta_runtime.stats.counter_deltas import Durations, Rate, quantile
from flotta_runtime.stats.history import HOUR_MS, PERIOD_MS, SLOTS, StatsHistory
from flotta_runtime.stats.recorder import StatsRecorder

from tests.harness.manual_clock import ManualClock


def test_samples_older_than_an_hour_are_dropped() -> None:
    history = StatsHistory()
    for number in range(SLOTS + 5):
        history.record(number * PERIOD_MS, {"done": number})
    now_ms = (SLOTS + 4) * PERIOD_MS
    ages_ms, samples = history.last_hour(now_ms)
    assert (ages_ms[0], ages_ms[-1], len(ages_ms)) == (HOUR_MS - PERIOD_MS, 0, SLOTS)
    assert samples == {"done": list(range(5, SLOTS + 5))}
    ages_ms, samples = history.last_hour(now_ms + HOUR_MS - PERIOD_MS)  # nothing was recorded meanwhile
    assert (ages_ms, samples) == ([HOUR_MS - PERIOD_MS], {"done": [SLOTS + 4]})
    assert history.last_hour(now_ms + HOUR_MS) == ([], {"done": []})


def test_missing_samples_of_a_series_are_unknown() -> None:
    history = StatsHistory()
    for now_ms, values in enumerate(({"a": 1.0}, {"a": 2.0, "b": 3.0}, {"b": 4.0})):
        history.record(now_ms, values)
    _, samples = history.last_hour(2)
    assert samples["a"][:2] == [1, 2]
    assert isnan(samples["a"][2])
    assert isnan(samples["b"][0])
    assert samples["b"][1:] == [3, 4]


def test_a_rate_is_the_growth_per_second() -> None:
    rate = Rate()
    assert isnan(rate.at(1_000, 500))  # whatever was counted before is not of this time
    assert rate.at(11_000, 700) == 20
    assert isnan(rate.at(11_000, 700))
    assert rate.at(21_000, 3) == 0  # the counter was reset


def test_percentiles_are_those_of_the_last_ten_seconds() -> None:
    durations = Durations((1, 2, 4))
    assert all(map(isnan, durations.of([9, 0, 0, 9])))
    assert durations.of([9, 100, 0, 9]) == pytest.approx((1.5, 1.99))
    assert all(map(isnan, durations.of([9, 100, 0, 9])))
    assert durations.of([9, 100, 0, 10]) == (4, 4)  # above all bounds


def test_quantile_without_samples_is_unknown() -> None:
    assert isnan(quantile((1, 2), (0, 0, 0), 0.5))
    assert quantile((1, 2), (2, 2, 0), 0.5) == 1


def test_a_recorder_measures_what_it_watches_and_its_process() -> None:
    clock, total, rate = ManualClock(), 40, Rate()
    recorder = StatsRecorder(clock)
    recorder.watch(lambda now_ms: {"requests": rate.at(now_ms, total)})
    clock.advance(PERIOD_MS)
    total += 30
    recorder.record()
    clock.advance(2_000)
    recorded = recorder.last_hour()
    samples = {one.name: one.values for one in recorded.figures}
    assert list(recorded.ages_ms) == [2_000]
    assert list(samples["requests"]) == [3]
    assert samples["memory_bytes"][0] > 1 << 20
    assert samples["cpu"][0] >= 0
    assert list(samples["loop_delay_ms"]) == [0]


async def test_only_cluster_processes_can_read_statistics() -> None:
    recorder = StatsRecorder(ManualClock())
    recorder.watch(lambda _: {"unknown": nan, "known": 7})
    recorder.record()
    server = build_server([service_of(recorder)], listen="127.0.0.1:0", token="t")
    port = await server.start()
    connection = channel(f"127.0.0.1:{port}", "t")
    read: Any = FiguresStub(connection.grpc).Read
    try:
        answer = await read(ReadFiguresRequest(), metadata=connection.metadata)
        values = {one.name: one.values[0] for one in answer.figures}
        assert (values["known"], isnan(values["unknown"])) == (7, True)
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await read(ReadFiguresRequest())
        assert refused.value.code() is grpc.StatusCode.UNAUTHENTICATED
    finally:
        await connection.close()
        await server.stop(0)
