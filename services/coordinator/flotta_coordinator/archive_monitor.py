"""The leader logs which archives are written, and which have lost their writer."""

from __future__ import annotations

from flotta_cluster.errors import ServiceError
from flotta_runtime.beats import next_beat
from flotta_runtime.logging import get_logger

from flotta_coordinator.member import CoordinatorMember
from flotta_coordinator.pipeline import expect_applied

PERIOD_S = 1


async def monitor_archives(member: CoordinatorMember) -> None:
    while True:
        await next_beat(PERIOD_S)
        try:
            await record_changes(member)
        except ServiceError as error:  # the next check finds the same changes
            get_logger("coordinator").info("could not record the state of an archive", reason=error.message)


async def record_changes(member: CoordinatorMember) -> None:
    session = member.leadership.session
    if session is None or member.leadership.outdated:
        return
    now_ms = member.clock.monotonic_ms()
    admins = session.admins.running(now_ms)
    for command in session.archive_writers.due_changes(member.store.state().archives, admins, now_ms):
        expect_applied(await member.pipeline.submit(command))
