"""An application in two versions, for `order_fleet.py`. Without schedules, it also runs on release 0.7.0."""

import os
from dataclasses import dataclass
from typing import Literal

import flotta

VERSION = int(os.environ["APP_VERSION"])
WORKER = os.environ["APP_WORKER"]
Kind = Literal["created"] if VERSION == 1 else Literal["created", "paid"]


@dataclass
class Event:
    number: int
    kind: Kind


client = flotta.Client(timeout_ms=60_000)
orders = client.queue("orders", Event, backoff_ms=200, backoff_ms_max=2_000)
ticks = client.queue("ticks", str)


def record(line: str) -> None:
    """Outside the cluster, so that a second run of a job shows even if it cannot commit."""
    with open("runs", "a") as file:
        file.write(f"{WORKER} {line}\n")


@orders.handler(concurrency=4)
def apply_event(job):
    record(f"event {job.group} {job.value.number}")


@ticks.handler()
async def apply_tick(job):
    record(f"tick {job.value} {job.tick_ms}")


def declare_schedules():
    """Between the versions, one schedule changes its rule and value, and the other its name."""
    kept = flotta.Schedule("kept", f"*/{VERSION} * * * * *", f"kept-{VERSION}")
    renamed = flotta.Schedule(f"renamed-{VERSION}", "* * * * * *", f"renamed-{VERSION}")
    ticks.set_schedules([kept, renamed])


if os.environ["APP_SCHEDULES"]:
    from flotta import hooks

    hooks.on_start(declare_schedules)
