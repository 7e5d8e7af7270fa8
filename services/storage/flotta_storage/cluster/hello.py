"""How a node introduces itself to the coordinators at its start.

Invariant: a refusal is final, and ends the process with the coordinators' reason. There are two exceptions: a removed
node stays while a shard may need its vote, and a node that knows its cluster asks again after a refused token.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from flotta_cluster.errors import InvalidArgument, ServiceError, Unauthenticated
from flotta_consensus.identity import DataDirectory
from flotta_consensus.start_guard import StartGuard
from flotta_proto.flotta import cluster_pb2 as pb
from flotta_proto.flotta.cluster_pb2_grpc import ClusterStub
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.rpc.coordinator_link import CoordinatorLink

EARLY_MS = 2_000
HELLO_RETRY_MS = 250
REMOVED_RETRY_MS = 1_000


class NodeRefused(StartupError):
    """The coordinators refuse this node; the text gives their reason. `superseded`: they know another start of the same
    data directory, or of a copy of it."""

    def __init__(self, text: str, *, superseded: bool = False) -> None:
        super().__init__(text)
        self.superseded = superseded


async def say_hello(
    link: CoordinatorLink, directory: DataDirectory, zone: str, votes: Callable[[], bool] = lambda: False
) -> pb.NodeHelloResponse:
    """Say hello until a coordinator has decided; NodeRefused if it refuses. Each attempt reads the number of the start
    again, since `StartGuard.keep` may have raised it meanwhile.

    A node that was removed from the map stays as long as it `votes`: a shard may have put a replica on it just before,
    and may elect no leader without its vote. The report of that leader brings the node back onto the map."""
    log = get_logger("storage.hello", node=directory.identity.node_id)
    last_logged = ""
    while True:
        request = hello_of(directory, zone)
        try:
            answer: pb.NodeHelloResponse = await link.call(ClusterStub, lambda stub: stub.NodeHello, request)
        except ServiceError as error:
            # A new node loses nothing by stopping. A known one keeps serving, and its operator finds the reason in
            # the log.
            if isinstance(error, Unauthenticated) and not request.cluster_id:
                raise NodeRefused(
                    "the coordinators refuse the internal token; all services need the same one"
                ) from error
            if isinstance(error, InvalidArgument):
                raise NodeRefused(f"the coordinators refuse node {request.node_id}: {error.message}") from error
            if error.message != last_logged:
                last_logged = error.message
                log.warning("waiting for a coordinator", reason=last_logged)
            await asyncio.sleep(HELLO_RETRY_MS / 1000)
            continue
        if answer.removed and votes():
            if answer.message != last_logged:
                last_logged = answer.message
                log.warning("this node was removed, but stays until no shard needs its vote", reason=last_logged)
            await asyncio.sleep(REMOVED_RETRY_MS / 1000)
            continue
        if not answer.accepted:
            raise refused_by(answer, request.node_id)
        log.info("welcomed by the coordinators")
        return answer


def hello_of(directory: DataDirectory, zone: str) -> pb.NodeHelloRequest:
    identity = directory.identity
    start = directory.start.now
    return pb.NodeHelloRequest(
        node_id=identity.node_id,
        address=start.address,
        zone=zone,
        store_id=identity.store_id,
        cluster_id=identity.cluster_id,
        node_num=identity.node_num,
        start_number=start.number,
        start_id=start.start_id,
    )


async def ask_early(link: CoordinatorLink, request: pb.NodeHelloRequest) -> bool:
    """Say hello once, before a known node serves; NodeRefused if the coordinators refuse this start. Returns whether
    they decided: if not, the node goes to work all the same. A removed node may still be needed; `say_hello` finds
    out."""
    try:
        async with asyncio.timeout(EARLY_MS / 1000):
            answer: pb.NodeHelloResponse = await link.call(ClusterStub, lambda stub: stub.NodeHello, request)
    except (ServiceError, TimeoutError):
        return False
    if not answer.accepted and not answer.removed:
        raise refused_by(answer, request.node_id)
    return True


async def ask_all(link: CoordinatorLink, directory: DataDirectory, zone: str, starts: StartGuard) -> None:
    """Ask the coordinators and the peers whether a known node may serve. The coordinators record this start only when
    no peer has objected, because from then on they refuse an earlier start of the same directory that still runs."""
    question = hello_of(directory, zone)
    question.is_starting = True
    answered = await ask_early(link, question)
    await starts.check(directory.peers.numbers())
    if answered:
        await ask_early(link, hello_of(directory, zone))


def refused_by(answer: pb.NodeHelloResponse | pb.NodeHeartbeatResponse, node_id: str) -> NodeRefused:
    return NodeRefused(f"the coordinator refuses node {node_id}: {answer.message}", superseded=answer.superseded)
