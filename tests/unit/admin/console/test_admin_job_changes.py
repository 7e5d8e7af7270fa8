"""Purging in the console when time runs out, a request fails, a consumer competes, or the table is a mirror."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any
from unittest import mock

import httpx
import pytest
from flotta.transport.methods import Method
from flotta_admin.callers import Callers
from flotta_admin.cluster.answer_cache import AnswerCache
from flotta_admin.cluster.counted_map import CountedMap
from flotta_admin.cluster.key_client import KeyClient
from flotta_admin.cluster.known_map import KnownMap
from flotta_admin.console.app import make_console
from flotta_admin.operations.seals import Seals
from flotta_admin.operations.sign_in_codes import SignInCodes
from flotta_admin.operations.sign_outs import SignOuts
from flotta_cluster.errors import ServiceError, Timeout, Unavailable
from flotta_cluster.queue_rows import QueueKeys
from flotta_proto.flotta import kv_tables_pb2
from flotta_proto.flotta.kv_pb2 import BatchResponse, ScanResponse
from flotta_proto.flotta.queue_stats_pb2 import ListQueuesResponse
from flotta_proto.flotta.txn_pb2 import CommitRequest, CommitResponse
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import GetResponse, KeyValue, Status
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.security.credentials import Credentials

pytestmark = pytest.mark.slow

PURGE = "/purge-jobs?table=jobs&name=mail"
OK = Status(code=Status.OK)
FORM = {"typed": "mail"}


class FakeQueue(KeyClient):
    """The key client of a queue with 1,200 ready jobs. `before_commit` gets the number of each commit, from 1."""

    def __init__(self) -> None:
        super().__init__(mock.Mock(), mock.Mock())
        self.keys = [QueueKeys("mail").ready(f"{number:032x}") for number in range(1_200)]
        self.now_ms = 0
        self.commits = 0
        self.refusal: Status | None = None  # of each commit
        self.before_commit: Callable[[int], None] = lambda _: None
        self.options = pb.TableOptions()

    async def send(self, token: str, method: Method, request: Any, *, is_write: bool = False) -> Any:
        answers = {"List": self._list, "Scan": self._scan, "Batch": self._batch, "Commit": self._commit}
        answer = answers[method.path.rpartition("/")[2]]
        assert is_write == (answer == self._commit)
        return method.parse(answer(request).SerializeToString())

    def _list(self, _: object) -> ListQueuesResponse:
        return ListQueuesResponse(status=OK, time_ms=1)

    def _scan(self, request: bytes) -> ScanResponse:
        scan = kv_tables_pb2.ScanRequest.FromString(request).scan
        matching = [key for key in self.keys if max(scan.start, scan.page_token) <= key < scan.end]
        entries = [KeyValue(key=key, version=1) for key in matching[: scan.limit]]
        following = b"".join(matching[scan.limit : scan.limit + 1])
        return ScanResponse(status=OK, entries=entries, next_page_token=following)

    def _batch(self, request: bytes) -> BatchResponse:
        stored = set(self.keys)
        response = BatchResponse()
        for item in kv_tables_pb2.BatchRequest.FromString(request).items:
            status = OK if item.get.key in stored else Status(code=Status.NOT_FOUND)
            response.results.add(get=GetResponse(status=status, kv=KeyValue(key=item.get.key, version=1)))
        return response

    def _commit(self, request: CommitRequest) -> CommitResponse:
        assert request.ctx.request_id
        self.commits += 1
        self.before_commit(self.commits)
        compared = {compare.key for compare in request.txn.compares}
        if self.refusal is not None or not compared.issubset(self.keys):
            return CommitResponse(status=self.refusal or OK)
        self.keys = [key for key in self.keys if key not in compared]
        return CommitResponse(status=OK, succeeded=True)

    async def latest(self) -> KnownMap:
        table = pb.TableRecord(table_id="t1", name="jobs", options=self.options)
        return KnownMap(CountedMap(pb.ClusterState(tables=[table])), 1, "")


@pytest.fixture
def queue() -> FakeQueue:
    return FakeQueue()


@pytest.fixture
async def browser(queue: FakeQueue, sign_outs: SignOuts) -> AsyncIterator[httpx.AsyncClient]:
    clock = mock.Mock(wall_ms=SYSTEM_CLOCK.wall_ms, monotonic_ms=lambda: queue.now_ms)
    context = mock.MagicMock(clock=clock, keys=queue, known_map=queue)
    answers = AnswerCache(SYSTEM_CLOCK)
    seals = Seals("key", "token", SYSTEM_CLOCK)
    callers = Callers("key", Credentials.unenforced(), SYSTEM_CLOCK)
    app = make_console(
        context, callers, seals, SignInCodes(seals, context.coordinators, SYSTEM_CLOCK), answers, sign_outs
    )
    transport = httpx.ASGITransport(app)  # type: ignore[arg-type]
    headers = {"sec-fetch-site": "same-origin"}
    async with httpx.AsyncClient(transport=transport, base_url="http://console", headers=headers) as web:
        await web.post("/sign-in", data={"secret": "key"})
        yield web
    await answers.close()


async def test_purge_stops_at_its_deadline_and_can_continue(browser: httpx.AsyncClient, queue: FakeQueue) -> None:
    def take_long(_: int) -> None:
        queue.now_ms += 6_000

    queue.before_commit = take_long
    page = await browser.post(PURGE, data=FORM)
    assert "Not finished: 1,000 jobs deleted in 10 s. Confirm again to continue." in page.text
    assert len(queue.keys) == 200
    assert (await browser.post(PURGE, data=FORM)).status_code == 303
    assert queue.keys == []


@pytest.mark.parametrize(
    ("failing_commit", "error", "text"),
    [
        (1, Unavailable("no leader"), "No leader. Nothing was changed."),
        (2, Unavailable("no leader"), "Not finished: 500 jobs deleted. No leader."),
        (1, Timeout("silent"), "Not finished: at least 0 jobs deleted, and then a request timed out."),
    ],
)
async def test_failed_purge_reports_what_was_done(
    browser: httpx.AsyncClient, queue: FakeQueue, failing_commit: int, error: ServiceError, text: str
) -> None:
    def fail(number: int) -> None:
        if number == failing_commit:
            raise error

    queue.before_commit = fail
    page = await browser.post(PURGE, data=FORM)
    assert page.status_code == error.http_status
    assert text in page.text


@pytest.mark.parametrize(
    ("code", "http_status", "text"),
    [
        (Status.PERMISSION_DENIED, 403, "Refused. Nothing was changed."),
        (Status.PRECONDITION_FAILED, 412, "Refused. Nothing was changed."),
        (Status.RATE_LIMITED, 503, "Refused. Nothing was changed."),
        (Status.TIMEOUT, 504, "and then a request timed out."),
        (Status.INTERNAL, 504, "and then a request timed out."),
    ],
)
async def test_refusal_of_a_shard_ends_the_purge(
    browser: httpx.AsyncClient, queue: FakeQueue, code: Status.Code, http_status: int, text: str
) -> None:
    queue.refusal = Status(code=code, message="refused")
    page = await browser.post(PURGE, data=FORM)
    assert page.status_code == http_status
    assert text in page.text


async def test_jobs_that_a_consumer_takes_meanwhile_are_not_counted(
    browser: httpx.AsyncClient, queue: FakeQueue
) -> None:
    def take_jobs(number: int) -> None:
        if number == 1:
            del queue.keys[:3]

    queue.before_commit = take_jobs
    assert (await browser.post(PURGE, data=FORM)).status_code == 303
    assert "1,197 jobs deleted." in (await browser.get("/absent")).text


async def test_mirror_names_its_source_and_changes_nothing(browser: httpx.AsyncClient, queue: FakeQueue) -> None:
    queue.options = pb.TableOptions(read_only=True, mirror=pb.MirrorOf())
    assert "in the source cluster" in (await browser.post(PURGE, data=FORM)).text
    assert queue.commits == 0
