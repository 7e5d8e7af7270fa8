"""How storage nodes treat processes that check no credentials."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from flotta_proto.flotta.storage_pb2 import GET, PUT, Operation, ReadBarrier, Reply
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.security.method_access import CHECKS_CREDENTIALS, token_metadata
from flotta_storage.core.limits import TableRule
from flotta_storage.requests.connection import Answer
from flotta_storage.serving.closed_tables import ClosedTables, checks_credentials


class Handler:
    def __init__(self) -> None:
        self.handled: list[int] = []

    def handle(
        self, requests: Sequence[Operation], answer: Answer, link: int = 0, barriers: Sequence[ReadBarrier] = ()
    ) -> None:
        self.handled += [request.call for request in requests]


class Model:
    rules: Mapping[str, TableRule] = {}


def test_a_closed_table_is_refused_and_the_others_are_served() -> None:
    handler, model, answered = Handler(), Model(), list[Reply]()
    closed = ClosedTables(handler, model)
    shards = ("shard-0", "t10001-1", "t10002-0", "g10003-0")
    requests = [
        Operation(call=call, kind=GET if call % 2 else PUT, shard_id=shard) for call, shard in enumerate(shards)
    ]
    closed.handle(requests, lambda replies, taken: answered.extend(replies))
    assert (handler.handled, answered) == ([0, 1, 2, 3], [])
    model.rules = {
        "t10001": TableRule("orders", closed=True),
        "t10002": TableRule("lines", read_only=True),
        "default": TableRule("default", closed=True),
    }
    closed.handle(requests, lambda replies, taken: answered.extend(replies))
    assert handler.handled[4:] == [2, 3]
    assert [(one.call, one.code) for one in answered] == [
        (0, Status.PRECONDITION_FAILED),
        (1, Status.PRECONDITION_FAILED),
    ]
    assert answered[1].message.startswith("table orders is closed, and the process that sent this request")


def test_process_announces_that_it_checks_credentials() -> None:
    assert checks_credentials((*token_metadata("secret"), CHECKS_CREDENTIALS))
    assert checks_credentials({CHECKS_CREDENTIALS[0]: CHECKS_CREDENTIALS[1]}.items())
    assert not checks_credentials(token_metadata("secret"))
    assert not checks_credentials(None) and not checks_credentials(((CHECKS_CREDENTIALS[0], "no"),))
