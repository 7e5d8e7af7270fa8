"""Reports a backup, restore or compaction to the coordinators, as an operation with progress.

Work is cancelled as soon as the coordinators say that the operation has ended. It continues while they do not answer.
They end the operation themselves if no report reaches them for a long time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Collection, Generator
from contextlib import closing
from typing import Final, TypeVar

from flotta_cluster.cluster_limits import OUTCOME_CHARS_MAX
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import ServiceError, Unavailable
from flotta_proto.flotta import operator_pb2 as pb
from flotta_runtime.logging import get_logger
from flotta_runtime.resource_scope import ResourceScope
from tenacity import AsyncRetrying, RetryError, retry_if_exception_type, stop_after_attempt, wait_fixed

from flotta_admin.cluster.coordinator import CoordinatorClient

T = TypeVar("T")
REPORT_EVERY_S: Final = 1.0
END_TRIES: Final = 60
STOP_S: Final = 5.0


class OperationEnded(Exception):
    """The operation has ended, for example because an operator cancelled it."""


class RunningOperation:
    """A running operation. The work sets `steps` and `done`."""

    def __init__(self, coordinators: CoordinatorClient, number: int) -> None:
        self._coordinators = coordinators
        self.number = number
        self.steps = 0
        self.done = 0
        self.file_bytes: dict[str, int] = {}  # the space that a restore has reserved, by table name
        self._log = get_logger("admin.copies", operation=number)

    async def while_wanted(self, work: Awaitable[T]) -> T:
        """Do the work and return its result. OperationEnded, with the work cancelled, if the operation ends before."""
        working = asyncio.ensure_future(work)
        reporting = asyncio.create_task(self._report(), name=f"operation {self.number} reports")
        try:
            await asyncio.wait((working, reporting), return_when=asyncio.FIRST_COMPLETED)
            if reporting.done():
                await reporting
            return await working
        finally:
            for task in (working, reporting):
                task.cancel()
            await asyncio.gather(working, reporting, return_exceptions=True)

    async def check(self) -> None:
        """Report progress. OperationEnded if the operation has ended."""
        request = pb.ReportCopyRequest(
            number=self.number, steps=self.steps, left=self.steps - self.done, file_bytes=self.file_bytes
        )
        reply = await self._coordinators.report("ReportCopy", request)
        if not reply.success:
            raise OperationEnded(reply.message)

    async def end(self, outcome: str, *, failed: bool) -> None:
        """Report how it ended. OperationEnded if it had ended before, Unavailable if no report reaches a leader."""
        said = outcome[:OUTCOME_CHARS_MAX]
        left = self.steps - self.done
        request = pb.EndCopyRequest(number=self.number, failed=failed, outcome=said, steps=self.steps, left=left)
        retrying = AsyncRetrying(
            retry=retry_if_exception_type(ServiceError),
            stop=stop_after_attempt(END_TRIES),
            wait=wait_fixed(REPORT_EVERY_S),
        )
        try:
            await retrying(self._report_end, request)
        except RetryError as error:
            text = "no coordinator leader accepted the end of the operation"
            raise Unavailable(text, ErrorInfo(ErrorReason.NO_COORDINATOR)) from error

    async def _report_end(self, request: pb.EndCopyRequest) -> None:
        try:
            reply = await self._coordinators.report("EndCopy", request)
            if not reply.success and not await self._ended_with(request.outcome):
                raise OperationEnded(reply.message)
        except ServiceError as error:
            self._log.info("could not report the end of an operation", reason=error.message)
            raise

    async def fail(self, why: str) -> None:
        """Report a failure, if the coordinators can be reached and the operation has not ended."""
        try:
            await self.end(why, failed=True)
        except (OperationEnded, ServiceError) as error:
            self._log.info("could not report the failure of an operation", reason=str(error))

    async def _ended_with(self, outcome: str) -> bool:
        """Whether an earlier attempt, whose answer was lost, has reported the end."""
        listed = await self._coordinators.operations(pb.ListJobsRequest(number=self.number))
        return any(operation.outcome == outcome for operation in listed.jobs)

    async def _report(self) -> None:
        while True:
            try:
                await self.check()
            except ServiceError as error:
                self._log.info("could not report progress", reason=error.message)
            await asyncio.sleep(REPORT_EVERY_S)


async def cancel(tasks: Collection[asyncio.Task[None]]) -> None:
    """Cancel the tasks of operations. Cancelling again ends their reports to coordinators that do not answer."""
    for _ in range(2 if tasks else 0):
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks, timeout=STOP_S)


async def in_steps(work: Generator[None]) -> None:
    """Do blocking work step by step in a thread. It can be cancelled between two steps. A second cancellation does not
    wait for the end of a step (`run_to_completion`)."""
    with ResourceScope() as scope:
        scope.open(closing, work)
        while not await run_to_completion(asyncio.to_thread(scope.run, lambda: next(work, True))):
            pass


async def run_to_completion(work: Awaitable[T]) -> T:
    """Wait for work to finish even if this task is cancelled, because what follows depends on its result. A second
    cancellation ends the wait and cancels the work, but work in a thread runs on."""
    working = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(working)
    except asyncio.CancelledError:
        await working
        raise
