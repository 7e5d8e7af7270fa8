"""A client of `mixed_groups.py` for releases with groups and schedules, and a module for their `flotta worker`."""

import os

from flotta import Client

client = Client(os.environ["MIXED_GATEWAY"], timeout_ms=60_000)
queue = client.queue("turns", str)


@queue.handler()
def note(job):
    def complete(t):
        t.update("order", lambda order: order + b" " + job.value.encode(), default=b"")
        t.ack(job)

    client.transact(complete)


def inspect():
    """Both groups have a job with a rank, and the schedule has skipped a tick."""
    jobs = queue.peek()
    assert [queue.get(job.id).state for job in jobs] == ["ready", "ready"], jobs
    assert queue.cancel(next(job.id for job in jobs if job.value == "a1"))
    ticks = client.queue("ticks", str)
    (schedule,) = ticks.schedules()
    assert schedule.last_ms and not schedule.error, schedule
    assert ticks.schedule(schedule.name, schedule.cron, schedule.value)


if __name__ == "__main__":
    with client:
        inspect()
