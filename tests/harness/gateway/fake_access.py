"""The credentials of a fake coordinator. There are none until a test sets them."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest import mock

from flotta_proto.flotta import access_pb2 as pb
from flotta_proto.flotta.access_pb2_grpc import AccessServicer, add_AccessServicer_to_server
from flotta_runtime.security.credential_watch import IDLE_S
from flotta_runtime.security.credentials import Credentials

from tests.harness.waiting import until


class FakeAccess(AccessServicer):
    def __init__(self) -> None:
        self._state = pb.AccessState()

    async def publish(self, state: pb.AccessState, follower: Credentials) -> None:
        """Returns once the follower has the state. Its stream would overwrite a state that a test gave it directly."""
        self._state = state
        with mock.patch.object(follower, "take", wraps=follower.take) as take:
            await until(lambda: mock.call(state) in take.call_args_list, "the credentials arrive")

    async def Watch(  # type: ignore[override]  # writes to the context instead of yielding
        self, request: pb.WatchRequest, context: Any
    ) -> None:
        sent = None
        while True:
            news = pb.AccessNews() if sent is self._state else pb.AccessNews(state=self._state)
            sent = self._state
            await context.write(news)
            await asyncio.sleep(IDLE_S / 4)


NO_CREDENTIALS = (add_AccessServicer_to_server, FakeAccess(), "flotta.access.v1.Access")  # type: ignore[abstract]
"""An entry for `build_server`."""
