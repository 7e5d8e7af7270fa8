"""The deadlines of `delete_range`. The cluster is a scripted fake that deletes nothing."""

from __future__ import annotations

from typing import Any, cast

import pytest
from flotta._async.calls import AsyncCalls
from flotta._async.commits import range_deletes
from flotta._async.connections import AsyncConnections
from flotta._async.scheduling.client_state import ClientState
from flotta._async.transactions.transact import transact
from flotta._async.transactions.transaction import AsyncTransaction
from flotta._core.paging.pages import ScanReply
from flotta._core.requests.attempts import Attempts
from flotta_cluster.requests.range_rules import KeyRange
from flotta_proto.flotta import txn_pb2
from flotta_proto.flotta.kv_pb2 import ScanRequest, ScanResponse
from flotta_proto.kvdb.gateway_pb2 import KeyValue, Status

PAGES = 3


class PagedConnections(ClientState):
    """A table with a key on each of its pages. `deadlines_s` has that of each request."""

    def __init__(self) -> None:
        self.deadlines_s: list[float] = []
        super().__init__()

    def here(self) -> PagedConnections:
        return self

    async def scan(self, _table: str, request: ScanRequest, attempts: Attempts) -> ScanReply:
        self.deadlines_s.append(attempts.deadline_s)
        number = int(request.page_token or b"0")
        token = b"%d" % (number + 1) if number + 1 < PAGES else b""
        entries = [KeyValue(key=b"k%d" % number, version=1)]
        response = ScanResponse(status=Status(code=Status.OK), entries=entries, count=1, next_page_token=token)
        return ScanReply(response.SerializeToString())

    async def exchange(self, _method: Any, _request: Any, attempts: Attempts, **_: Any) -> Any:
        self.deadlines_s.append(attempts.deadline_s)
        result = txn_pb2.StepResult(count=PAGES)
        return txn_pb2.CommitResponse(status=Status(code=Status.OK), succeeded=True, results=[result])


def calls_to(cluster: PagedConnections) -> AsyncCalls:
    return AsyncCalls(cast("AsyncConnections", cluster), 5_000, None)


async def test_each_request_of_a_deletion_has_the_whole_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = PagedConnections()
    monkeypatch.setattr("time.monotonic", lambda: len(cluster.deadlines_s))  # each request takes a second
    assert await range_deletes.delete_range(calls_to(cluster), KeyRange(b"k"), 2_000, None) == PAGES
    assert cluster.deadlines_s == [began_s + 2 for began_s in range(PAGES + 1)]


async def test_all_pages_of_a_transaction_share_its_deadline() -> None:
    async def read(transaction: AsyncTransaction) -> int:
        return len(await transaction.scan(b"k"))

    cluster = PagedConnections()
    assert await transact(calls_to(cluster), read, 1_000) == PAGES
    assert len(cluster.deadlines_s) == PAGES + 1 and len(set(cluster.deadlines_s)) == 1
