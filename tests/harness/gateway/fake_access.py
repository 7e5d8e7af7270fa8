"""The credentials of a fake coordinator: there are none."""

from __future__ import annotations

import asyncio
from typing import Any

from flotta_proto.flotta import access_pb2 as pb
from flotta_proto.flotta.access_pb2_grpc import AccessServicer, add_AccessServicer_to_server
from flotta_runtime.security.credential_watch import IDLE_S


class NoCredentials(AccessServicer):
    async def Watch(  # type: ignore[override]  # writes to the context instead of yielding
        self, request: pb.WatchRequest, context: Any
    ) -> None:
        await context.write(pb.AccessNews(state=pb.AccessState()))
        while True:
            await asyncio.sleep(IDLE_S / 4)
            await context.write(pb.AccessNews())


SERVICER = NoCredentials()  # type: ignore[abstract]  # the rest is not called
NO_CREDENTIALS = (add_AccessServicer_to_server, SERVICER, "flotta.access.v1.Access")
"""An entry for `build_server`."""
