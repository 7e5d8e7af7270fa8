"""The first start of a node: how nodes with empty directories form a cluster, and which nodes must not join.

All founders are voters from the beginning. So an empty directory under the name of an existing founder would be a voter
that forgot its votes. Therefore a node with an empty directory asks every other founder before it takes part. It stops
if one of them knows its name with another store id. If all are new, the first founder names the cluster, and the others
adopt the name. Before that, each records the store ids of the others, to recognise a replaced directory later. It
records their release levels too, so that the first leader can use all features even if a founder never connects.

A later start needs no answers. It stops here only if a node that does answer objects to the directory, and none
recognises it. `start_guard.py` then looks for copies of the directory.

A running cluster can admit an empty directory under a new number (`NodeKind.admission`), also under the name of a node
that it has given up. Then the node need not hear from all founders.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import grpc
import grpc.aio
from flotta_cluster.cluster_ids import mixed_clusters_reason
from flotta_consensus.identity import DataDirectory, Identity
from flotta_consensus.lost_files import REPLACE_NODE
from flotta_consensus.peer_identity import PeerAnswer, to_message
from flotta_proto.flotta import raft_pb2, raft_pb2_grpc
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.rpc.server import Channel, Dial

from flotta_replica.node.group import Founders

_ASK_TIMEOUT_MS = 2_000
_RECALL_TIMEOUT_MS = 1_000  # how long a later start waits for answers
_ASK_AGAIN_MS = 200
_SAY_EVERY = 25  # log only every 25th attempt


@dataclass(frozen=True, slots=True)
class Admitted:
    """The answer of a running cluster that admits an empty data directory under a new number."""

    cluster_id: str
    node_num: int


@dataclass(frozen=True, slots=True)
class AdmissionDelayed:
    """A running cluster cannot admit the directory yet. `reason` says why."""

    reason: str = ""


Admission = Callable[[Channel, Identity], Awaitable[Admitted | AdmissionDelayed | None]]
"""Asks a member of a running cluster to admit an empty directory. None: as far as that member knows, the directory
belongs to a founder. StartupError if the cluster refuses it."""


@dataclass(frozen=True, slots=True)
class NodeKind:
    """The name for a group's nodes in messages, and the way in which a running cluster admits new ones."""

    one: str  # "coordinator"
    admission: Admission
    way_back: Callable[[str], str]
    """How a node (given by its id) can come back after it lost its directory. The text ends a sentence: "unless
    ..."."""
    lost_files_remedy: str = REPLACE_NODE


async def join(
    directory: DataDirectory,
    founders: Founders,
    kind: NodeKind,
    dial: Dial,
    new_cluster_id: Callable[[], str],
    report: Callable[[str], object] = lambda text: None,
) -> Identity:
    """This node's identity in its cluster, durable at return. Only a node without a cluster waits until others answer.
    It passes `report` a text that says what it waits for, up to five times in a second."""
    mine = directory.identity
    if mine.cluster_id:
        await _recall(mine, founders, kind, dial)
        return directory.adopt(mine.cluster_id, mine.node_num or founders.node_num)
    while True:
        answers = await _ask_all(mine, founders, kind, dial, report)
        if isinstance(answers, Admitted):
            return directory.adopt(answers.cluster_id, answers.node_num)
        cluster_id = agree(mine, founders, kind, answers, new_cluster_id)
        if cluster_id is not None:
            break
        report(f"waiting for {founders.name(1)} to name the cluster")
        await asyncio.sleep(_ASK_AGAIN_MS / 1000)
    for number, answer in answers.items():
        directory.peers.record(number, answer.identity.node_id, answer.identity.store_id, answer.level)
    return directory.adopt(cluster_id, founders.node_num)


async def _recall(mine: Identity, founders: Founders, kind: NodeKind, dial: Dial) -> None:
    """Stop the start if other nodes say that this directory does not belong to the cluster. Nodes that do not answer do
    not count."""
    channels = {number: dial(address) for number, address in _others(founders).items()}
    try:
        asked = await asyncio.gather(*(_ask(each, mine, kind, _RECALL_TIMEOUT_MS) for each in channels.values()))
    except TokenRefused:
        return  # the token may be about to change everywhere. If not, the peers refuse all traffic and say so
    finally:
        for each in channels.values():
            await each.close()
    check_recalled(
        mine, {number: recalled for number, recalled in zip(channels, asked, strict=True) if recalled is not None}
    )


def check_one_cluster(founders: Founders, kind: NodeKind, answers: dict[int, PeerAnswer]) -> None:
    """StartupError with the addresses if the other nodes belong to different clusters."""
    cluster_ids = {founders.address(number): answer.identity.cluster_id for number, answer in sorted(answers.items())}
    if reason := mixed_clusters_reason(
        {address or "": cluster_id for address, cluster_id in cluster_ids.items()}, what=f"{kind.one}s"
    ):
        raise StartupError(reason)


def check_recalled(mine: Identity, answers: dict[int, PeerAnswer]) -> None:
    """StartupError if a node objects to this directory and no node recognises it."""
    objections = []
    for _, answer in sorted(answers.items()):
        said = answer.identity
        if said.cluster_id not in ("", mine.cluster_id):
            objections.append(
                f"{said.node_id} belongs to cluster {said.cluster_id}, the data directory of {mine.node_id} to "
                f"cluster {mine.cluster_id}"
            )
        elif answer.known_store_id not in ("", mine.store_id):
            objections.append(
                f"{said.node_id} knows {mine.node_id} with another data directory (store {answer.known_store_id}, "
                f"here {mine.store_id})"
            )
        elif said.cluster_id:
            return
    if objections:
        raise StartupError(objections[0])


def agree(
    mine: Identity,
    founders: Founders,
    kind: NodeKind,
    answers: dict[int, PeerAnswer],
    new_cluster_id: Callable[[], str],
) -> str | None:
    """The cluster's id, from the answers of all other founders. None until the first founder has named the cluster.
    StartupError if this directory must not join."""
    for number, answer in sorted(answers.items()):
        said = answer.identity
        if said.node_id != founders.name(number):
            raise StartupError(
                f"{founders.address(number)} is the address of {said.node_id}, but `peers` gives it to "
                f"{founders.name(number)}"
            )
        if said.store_id == mine.store_id:
            raise StartupError(f"{said.node_id} runs with a copy of this data directory (store {mine.store_id})")
        if answer.known_store_id not in ("", mine.store_id):
            raise StartupError(
                f"{said.node_id} knows {mine.node_id} with another data directory (store {answer.known_store_id}); "
                f"this one is empty, and a {kind.one} that lost its directory cannot come back under its old name, "
                f"{kind.way_back(mine.node_id)}"
            )
    check_one_cluster(founders, kind, answers)
    named = sorted({answer.identity.cluster_id for answer in answers.values()} - {""})
    if named:
        return named[0]
    return new_cluster_id() if founders.node_num == 1 else None


async def _ask_all(
    mine: Identity, founders: Founders, kind: NodeKind, dial: Dial, report: Callable[[str], object]
) -> dict[int, PeerAnswer] | Admitted:
    """Ask all other founders until every one has answered, or until a running cluster has admitted this node."""
    channels = {number: dial(address) for number, address in _others(founders).items()}
    log = get_logger("formation")
    rounds = 0
    try:
        while True:
            numbers = list(channels)
            asked = await asyncio.gather(*(_ask(channels[number], mine, kind, _ASK_TIMEOUT_MS) for number in numbers))
            answers = {number: answer for number, answer in zip(numbers, asked, strict=True) if answer is not None}
            later: list[AdmissionDelayed] = []
            is_recorded = any(answer.known_store_id == mine.store_id for answer in answers.values())
            for number, answer in answers.items():
                try:
                    admitted = await kind.admission(channels[number], mine) if answer.identity.cluster_id else None
                except StartupError:
                    if is_recorded:  # a founder whose first start was interrupted holds its name itself
                        continue
                    raise
                if isinstance(admitted, Admitted):
                    return admitted
                if admitted is not None:
                    later.append(admitted)
            if len(answers) == len(channels):
                if not later:
                    return answers
                check_one_cluster(founders, kind, answers)  # a foreign cluster would delay the admission forever
            silent = [founders.name(number) for number in numbers if number not in answers]
            missing = f"{', '.join(silent)} to answer" if silent else f"the other {kind.one}s to admit {mine.node_id}"
            reason = next((answer.reason for answer in later if answer.reason), f"waiting for {missing}")
            report(reason)
            if rounds % _SAY_EVERY == 0:
                log.info(f"first start: waiting for the other {kind.one}s", silent=silent, reason=reason)
            rounds += 1
            await asyncio.sleep(_ASK_AGAIN_MS / 1000)
    finally:
        for each in channels.values():
            await each.close()


def _others(founders: Founders) -> dict[int, str]:
    """The addresses of the other founders, by number."""
    return {
        number: address for number, (name, address) in enumerate(founders.members, start=1) if name != founders.node_id
    }


class TokenRefused(StartupError):
    """A peer refuses this node's internal token."""


async def _ask(target: Channel, mine: Identity, kind: NodeKind, timeout_ms: int) -> PeerAnswer | None:
    request = raft_pb2.IdentifyRequest(**{"from": to_message(mine)})
    try:
        stub = raft_pb2_grpc.RaftTransportStub(target.grpc)
        reply = await stub.Identify(request, timeout=timeout_ms / 1000, metadata=target.metadata)
    except grpc.aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.UNAUTHENTICATED:
            raise TokenRefused(
                f"the {kind.one} at {target.address} refuses the internal token; all services need the same one"
            ) from error
        return None
    return PeerAnswer.of(reply)
