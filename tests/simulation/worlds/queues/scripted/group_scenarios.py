"""What frees a group, and what must not, on a quiet queue after the random faults.

On a busy queue, the next job or election hides a missed wake-up, and few takes meet a locked job.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any
from unittest.mock import patch

from flotta import AsyncClient, outside_transaction
from flotta_gateway.cross_shard.attempt_driver import AttemptDriver
from flotta_proto.flotta.cross_shard_pb2 import Finish

from tests.simulation.worlds.queues.checker import ACK, BURY, RETRY, JobRecord, require
from tests.simulation.worlds.queues.group_workload import GroupWorkload
from tests.simulation.worlds.queues.scripted.scenarios import ANSWER_S, Delivery, demand_job, take_one
from tests.simulation.worlds.queues.workload import QUIET_QUEUE

RECOVERY_S = 4  # until a shard has asked for the decision about a part
FORGOTTEN_S = 2.5  # until a leader has dropped what it knows about a queue without takes
BLOCKED_GROUPS = 4


class _Refused(Exception):
    pass


class GroupScenarios:
    def __init__(self, workload: GroupWorkload, client: AsyncClient) -> None:
        self._workload = workload
        self._client = client
        self._checker = workload.checkers[QUIET_QUEUE]
        self._consumer = workload.queue(client, QUIET_QUEUE).consume()

    async def confirm_while_locked(self) -> None:
        """The gateway confirms a commit across shards, and its request to unlock the job is lost."""
        body = b"locked"
        record = self._checker.expect(body, JobRecord(group="ann"))

        async def order(t: Any) -> None:
            self._enqueue_with_row(t, body)

        send_finish = AttemptDriver._finish

        def finish_only_aborts(driver: AttemptDriver, finishes: Any) -> None:
            """A retry would wait for the locks of an aborted attempt."""
            if not any(Finish.FromString(request.value).decision.votes for _, request in finishes):
                send_finish(driver, finishes)

        with patch.object(AttemptDriver, "_finish", finish_only_aborts):
            await self._client.transact(order, request_id="locked")
        record.is_committed = True
        require(self._checker.state.locked, "the job is not locked")
        await self._put("ann")
        await self._put("cy")
        job, grant = await self._take("a put beside a locked group")
        require(job.group == "cy", f"{job} ran while the first job of its group was locked")
        await self._workload.settle(grant, ACK, job.ack())
        await self._run_jobs(2, "the end of a lock", RECOVERY_S)

    async def abort_while_locked(self) -> None:
        """The locked job before the head is discarded, which changes no row."""
        body = b"aborted"
        self._checker.expect(body, JobRecord(group="ann", is_committed=False))

        async def lose_conflict(t: Any) -> None:
            if await t.get("spoiler") is not None:
                raise _Refused
            with outside_transaction():
                await self._client.put("spoiler", "")
            t.put("spoiler", "")
            self._enqueue_with_row(t, body)

        with patch.object(AttemptDriver, "_finish"), suppress(_Refused):
            await self._client.transact(lose_conflict, request_id="aborted")
        require(self._checker.state.locked, "the job is not locked")
        await self._put("ann")
        await self._run_jobs(1, "an abort", RECOVERY_S)

    async def free_for_waiting_take(self) -> None:
        """The owner waits for its retry and is cancelled, the next one dies and is redriven, and the last finishes."""
        workload = self._workload
        workload.is_older_operator = True
        await workload.put_many(self._client, QUIET_QUEUE, 3, "ann")
        job, grant = await self._take("a put")
        taking = await self._park()
        grant.delay_ms = 60_000
        await workload.settle(grant, RETRY, job.retry(delay_ms=grant.delay_ms))
        await asyncio.sleep(0.1)
        await workload.count(self._client, QUIET_QUEUE)
        await workload.cancel(self._client, QUIET_QUEUE, job.id)
        job, grant = await demand_job(taking, "the cancellation of a group's owner")
        taking = await self._park()
        await workload.settle(grant, BURY, job.bury())
        job, grant = await demand_job(taking, "the death of a group's owner")
        taking = await self._park()
        await workload.queue(self._client, QUIET_QUEUE).redrive()
        await asyncio.sleep(0.1)
        await workload.settle(grant, ACK, job.ack())
        job, grant = await demand_job(taking, "the acknowledgement of a group's owner")
        await workload.settle(grant, ACK, job.ack())
        workload.is_older_operator = False

    async def survey_before_poll(self) -> None:
        """The last group becomes free while the leader does not watch the queue. A poll must still get its job."""
        groups = [f"group-{number}" for number in range(BLOCKED_GROUPS + 1)]
        held = {}
        for group in groups:
            await self._workload.put_many(self._client, QUIET_QUEUE, 2, group)
            await self._workload.count(self._client, QUIET_QUEUE)
            held[group] = await self._take("a put")
        await asyncio.sleep(FORGOTTEN_S)
        job, grant = held.pop(groups[-1])
        await self._workload.settle(grant, ACK, job.ack())
        await self._workload.count(self._client, QUIET_QUEUE)
        jobs = await self._consumer.take(timeout_ms=0)
        require(jobs, "a poll returned no job although a group was free")
        held[groups[-1]] = (jobs[0], self._workload.receive(QUIET_QUEUE, jobs[0]))
        for job, grant in held.values():
            await self._workload.settle(grant, ACK, job.ack())
        await self._run_jobs(BLOCKED_GROUPS, "an acknowledgement")

    async def share_between_backlogs(self) -> None:
        """One consumer serves two backlogs while plain jobs keep arriving. The checker compares their order."""
        self._workload.has_random_clocks = False
        for group in ("ann", "bob"):
            await self._workload.put_many(self._client, QUIET_QUEUE, 3, group)
        for _ in range(6):
            await self._put("")
            await self._run_jobs(1, "a put")
        await self._workload.count(self._client, QUIET_QUEUE)
        await self._run_jobs(6, "an acknowledgement")
        self._workload.has_random_clocks = True

    def _enqueue_with_row(self, t: Any, body: bytes) -> None:
        """Callers pass a `request_id` to avoid the native router, whose requests to unlock rows cannot be withheld."""
        t.put("row", "")
        t.enqueue(self._workload.queue(self._client, QUIET_QUEUE), body, group="ann")

    async def _put(self, group: str) -> None:
        await self._workload.put(self._client, QUIET_QUEUE, group=group)

    async def _take(self, cause: str, limit_s: float = ANSWER_S) -> Delivery:
        return await demand_job(take_one(self._workload, self._consumer), cause, limit_s)

    async def _park(self) -> Awaitable[Delivery]:
        taking = asyncio.ensure_future(take_one(self._workload, self._consumer))
        await asyncio.sleep(0.08)
        return taking

    async def _run_jobs(self, count: int, cause: str, limit_s: float = ANSWER_S) -> None:
        for _ in range(count):
            job, grant = await self._take(cause, limit_s)
            await self._workload.settle(grant, ACK, job.ack())


GROUP_SCENARIOS: dict[str, Callable[[GroupScenarios], Awaitable[None]]] = {
    "confirmed_locked_jobs": GroupScenarios.confirm_while_locked,
    "aborted_locked_jobs": GroupScenarios.abort_while_locked,
    "groups_freed_for_takes": GroupScenarios.free_for_waiting_take,
    "surveys_before_polls": GroupScenarios.survey_before_poll,
    "backlogs_shared": GroupScenarios.share_between_backlogs,
}
