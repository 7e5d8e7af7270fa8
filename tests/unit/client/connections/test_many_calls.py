"""`call_many` when the results do not fit into one response. The cluster is a scripted fake."""

from __future__ import annotations

from typing import Any, cast

import pytest
from flotta import errors
from flotta._async.calls import AsyncCalls
from flotta._async.commits.transactions import invoke_many
from flotta._async.connections import AsyncConnections
from flotta._core.request_ids import WriteIds
from flotta._core.requests.attempts import Attempts
from flotta.models import Call
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

NO_ROOM = Status.PAYLOAD_TOO_LARGE
CALLS = [Call("sell", "pear"), Call("sell", "plum")]


class Script:
    """Connections to a cluster that answers each request with the next entry: codes of results, or an error."""

    def __init__(self, *answers: list[int] | errors.FlottaError) -> None:
        self.answers = list(answers)
        self.ids: list[list[str]] = []

    def here(self) -> Script:
        return self

    async def exchange(self, _method: Any, batch: pb.CallManyRequest, *_: Any, **_how: Any) -> Any:
        self.ids.append([call.ctx.request_id for call in batch.calls])
        answer = self.answers.pop(0)
        if isinstance(answer, errors.FlottaError):
            raise answer
        results = [pb.CallResponse(status=Status(code=cast("Any", code))) for code in answer]
        for result in results:
            if result.status.code == Status.OK:
                result.result.number = 7
        return pb.CallManyResponse(results=results)

    async def backoff(self, _attempts: Attempts) -> bool:
        return bool(self.answers)


async def results(script: Script, ids: WriteIds | None) -> list[Any]:
    return await invoke_many(AsyncCalls(cast("AsyncConnections", script), 1_000, ids), CALLS, None)


async def test_omitted_result_is_fetched_with_the_same_request_id() -> None:
    script = Script([Status.OK, NO_ROOM], [Status.OK])
    assert await results(script, WriteIds()) == [7, 7]
    assert script.ids[1] == script.ids[0][1:]


@pytest.mark.parametrize(
    "later",
    [[], [[NO_ROOM]], [[Status.UNAVAILABLE]], [[Status.RATE_LIMITED]], [errors.UnavailableError("nothing was done")]],
)
async def test_completed_call_is_never_reported_as_not_executed(later: list[Any]) -> None:
    sold, other = await results(Script([Status.OK, NO_ROOM], *later), WriteIds())
    assert sold == 7 and type(other) is errors.OutcomeUnknownError


async def test_call_without_request_id_is_not_retried_for_its_result() -> None:
    script = Script([Status.OK, NO_ROOM], [Status.OK])
    sold, other = await results(script, None)
    assert sold == 7 and type(other) is errors.OutcomeUnknownError and len(script.ids) == 1
