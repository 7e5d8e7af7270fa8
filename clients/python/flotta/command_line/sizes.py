"""Fetches the sizes and rates of tables and shards from a gateway."""

from __future__ import annotations

import sys
from contextlib import closing

from flotta_proto.flotta import sizes_pb2 as pb

from flotta._core.arguments import tls_of
from flotta._core.plain_text import printable
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import METADATA_READ
from flotta._sync.gateways import Gateways
from flotta.command_line.config import EndpointError
from flotta.command_line.endpoints import Endpoints
from flotta.errors import FlottaError
from flotta.transport.methods import service

_READ = service(pb, "TableSizes", "sizes of tables")["Read"]


def read_sizes(
    where: Endpoints, timeout_ms: int, *, table_id: str = "", with_shards: bool = False
) -> pb.ReadSizesResponse:
    """The sizes that the caller may see. A listing is useful without them, so a failure is only a warning."""
    request = pb.ReadSizesRequest(table_id=table_id, with_shards=with_shards)
    try:
        with closing(Gateways(where.gateway, tls_of(where.tls), where.token)) as gateways:
            sizes: pb.ReadSizesResponse = gateways.exchange(_READ, request, Attempts(timeout_ms), retry=METADATA_READ)
    except (EndpointError, FlottaError) as error:
        return no_sizes(str(error))
    return sizes


def no_sizes(reason: str) -> pb.ReadSizesResponse:
    print(f"flotta: sizes are unknown: {printable(reason)}", file=sys.stderr)
    return pb.ReadSizesResponse()
