"""A billing backend's transaction and a sum, compared with PostgreSQL. The systems are set up as in `run.py`."""

from __future__ import annotations

from argparse import Namespace
from pathlib import Path

from bench.harness.programs import Call
from bench.harness.rounds import Plan
from bench.harness.stats import Measure
from bench.postgres.metering_programs import SUMMED_ROWS, SUMMED_ROWS_VARIABLE
from bench.postgres.run import Row, measure_rows, result_of_rows
from bench.reporting.records import Result

PROGRAMS = "bench.postgres.metering_programs"
SMOKE_CALLS = 32
SMOKE_ROWS = 1_000

ROWS = [
    Row("1 event", Call("event", 1, keys=0), 0.35, 0.7),
    Row("1 event of one customer", Call("event_of_one_customer", 16, keys=0), 0.6, 1.5),
    Row("50 to 100 events", Call("batch", 1, keys=0), 0.3, 1),
    Row("50 to 100 events", Call("batch", 16, keys=0), 0.3, 1),
    Row("50 to 100 events of one customer", Call("batch_of_one_customer", 16, keys=0), 0.3, 1),
    Row(f"first sum of {SUMMED_ROWS:,} entries", Call("first_sum", 1, keys=0), 0.3, 1),
]


def run(given: Namespace, folder: Path) -> Result:
    plan = Plan(given.rounds, given.seconds, SMOKE_CALLS if given.smoke else given.calls, probe_calls_per_client=2)
    variables = {SUMMED_ROWS_VARIABLE: str(SMOKE_ROWS if given.smoke else SUMMED_ROWS)}
    return result_of(measure_rows(given, folder, plan, PROGRAMS, ROWS, variables))


def result_of(measures: list[Measure]) -> Result:
    return result_of_rows("metering", "A billing backend, with Flotta and with PostgreSQL", ROWS, measures)
