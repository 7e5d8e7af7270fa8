"""Requests from processes that check no credentials, such as KvDB's gateways.

A process that checks them says so when it connects (`CHECKS_CREDENTIALS`). Requests from any other process may be
anybody's, so they get no access to tables that are closed on this node's newest map. Calls of the service `Backups`
are not checked here: they need only the internal token.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, Protocol

from flotta_cluster.hashing import table_of
from flotta_proto.flotta.storage_pb2 import Operation, ReadBarrier, Reply
from flotta_runtime.security.method_access import CHECKS_CREDENTIALS

from flotta_storage.cluster.map_model import MapModel
from flotta_storage.core.limits import Refusal
from flotta_storage.requests import replies
from flotta_storage.requests.connection import Answer

REFUSAL: Final = (
    "table {} is closed, and the process that sent this request checks no credentials: upgrade that gateway or program"
)


class Handler(Protocol):
    """Handles a frame of requests."""

    def handle(
        self, requests: Sequence[Operation], answer: Answer, link: int = 0, barriers: Sequence[ReadBarrier] = ()
    ) -> None: ...


def checks_credentials(metadata: Iterable[tuple[str, str | bytes]] | None) -> bool:
    return CHECKS_CREDENTIALS in (metadata or ())


class ClosedTables:
    """Refuses requests for closed tables, and passes all others on."""

    def __init__(self, handler: Handler, model: MapModel) -> None:
        self._handler = handler
        self._model = model

    def handle(
        self, requests: Sequence[Operation], answer: Answer, link: int = 0, barriers: Sequence[ReadBarrier] = ()
    ) -> None:
        rules = self._model.rules
        refused = list[Reply]()
        others = list[Operation]()
        for request in requests:
            rule = rules.get(table_of(request.shard_id))
            if rule is not None and rule.closed:
                refused.append(replies.refused(request, Refusal("table", REFUSAL.format(rule.name), unmet=True)))
            else:
                others.append(request)
        if refused:
            answer(refused, 0)
        if others:
            self._handler.handle(others, answer, link, barriers)
