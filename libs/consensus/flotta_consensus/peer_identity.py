"""How processes of a cluster identify themselves to each other, and why one refuses another.

Each link and snapshot stream names its sender and its receiver. The receiver accepts it only if the cluster is its own,
if it is meant for this node, if the sender has the recorded store id, and if the sender's data directory is not a copy
as far as this node can tell (`start_guard.py`). A new sender is recorded durably first.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

import grpc
from flotta_cluster.features import FLOOR, below_floor_message
from flotta_proto.flotta import raft_pb2, raft_pb2_grpc
from flotta_runtime.threads import to_thread
from google.protobuf.message import DecodeError

from flotta_consensus.core.starts import Start, StartError, make_start, parse_start
from flotta_consensus.identity import DataDirectory, Identity, IdentityError
from flotta_consensus.levels import LEVEL, PeerLevels, parse_level

TOKEN_KEY = "x-kvdb-internal-token"
_CLUSTER_KEY = "x-flotta-cluster-id"
NODE_KEY = "x-flotta-node-id"
_NUMBER_KEY = "x-flotta-node-num"
_STORE_KEY = "x-flotta-store-id"
_TO_KEY = "x-flotta-to-node-num"
_LEVEL_KEY = "x-flotta-release-level"
_START_KEY = "x-flotta-start"

Metadata = tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class PeerAnswer:
    """The identity that a peer sends, and what the peer has recorded of this process."""

    identity: Identity
    known_store_id: str  # the store id that the peer has recorded for this node; empty: none
    start: Start | None = None  # the peer's own; None: the message names none
    known_start: Start | None = None  # the newest start of this node's data directory that the peer knows
    is_starting: bool = False  # the peer does not serve yet
    level: int | None = None  # of the peer's release; None: the message names none

    @classmethod
    def of(cls, message: raft_pb2.Identity) -> PeerAnswer:
        """IdentityError if the message names an invalid start."""
        return cls(
            Identity(message.node_id, message.store_id, message.cluster_id, message.node_num),
            message.known_store_id,
            start_in_message(message.start),
            start_in_message(message.known_start),
            message.is_starting,
            message.level or None,
        )

    def runs_beside(self, store_id: str, start: Start) -> bool:
        """Whether the peer uses this data directory, but is another start of it."""
        is_start = self.start is not None and self.start.start_id == start.start_id
        return self.identity.store_id == store_id and not is_start

    @classmethod
    def parse(cls, data: bytes) -> PeerAnswer:
        """Decode a message. IdentityError if it is invalid."""
        try:
            return cls.of(raft_pb2.Identity.FromString(data))
        except DecodeError as error:
            raise IdentityError("the process at this address answered with an unreadable identity") from error


Identify = Callable[[str, raft_pb2.Identity, int], Awaitable[PeerAnswer | None]]
"""(address, own identity, timeout in ms): asks the process at an address for its identity. An empty message does not
identify the sender. The result is None without a valid answer in time."""


def start_in_message(message: raft_pb2.Start) -> Start | None:
    """IdentityError if the message names an invalid start."""
    try:
        return make_start(message.number, message.start_id, message.address)
    except StartError as error:
        raise IdentityError(str(error)) from error


def _start_message(start: Start | None) -> raft_pb2.Start | None:
    return (
        None if start is None else raft_pb2.Start(number=start.number, start_id=start.start_id, address=start.address)
    )


def to_message(
    identity: Identity, known_store_id: str = "", start: Start | None = None, known_start: Start | None = None
) -> raft_pb2.Identity:
    return raft_pb2.Identity(
        cluster_id=identity.cluster_id,
        node_id=identity.node_id,
        node_num=identity.node_num,
        store_id=identity.store_id,
        known_store_id=known_store_id,
        start=_start_message(start),
        known_start=_start_message(known_start),
        level=LEVEL,
    )


def own_message(
    directory: DataDirectory, asker: Identity | None = None, known_start: Start | None = None
) -> raft_pb2.Identity:
    """The identity of this process, and what it has recorded of `asker`. `known_start` replaces the asker's recorded
    start."""
    mine = directory.identity
    start = directory.start.now
    peers = directory.peers
    if asker is None:
        return to_message(mine, start=start)
    known_start = known_start or peers.start_of(asker.node_num)
    return to_message(mine, peers.store_of_node(asker.node_id, asker.node_num), start, known_start)


def identify_over(channels: Callable[[str, tuple[tuple[str, int], ...]], grpc.aio.Channel], token: str) -> Identify:
    """Asks over gRPC. Each question has a new connection, since an old one could lead to a process that has ended."""

    async def identify(address: str, said: raft_pb2.Identity, timeout_ms: int) -> PeerAnswer | None:
        channel = channels(address, _QUESTION_OPTIONS)
        try:
            request = raft_pb2.IdentifyRequest(**{"from": said})
            ask = raft_pb2_grpc.RaftTransportStub(channel).Identify
            return PeerAnswer.of(await ask(request, timeout=timeout_ms / 1000, metadata=token_metadata(token)))
        except (grpc.aio.AioRpcError, IdentityError):
            return None
        finally:
            await channel.close()

    return identify


_QUESTION_OPTIONS = (("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1))


def token_metadata(token: str) -> Metadata:
    return ((TOKEN_KEY, token),) if token else ()


def stream_metadata(identity: Identity, to_node_num: int, token: str, start: Start | None = None) -> Metadata:
    return (
        *token_metadata(token),
        (_CLUSTER_KEY, identity.cluster_id),
        (NODE_KEY, identity.node_id),
        (_NUMBER_KEY, str(identity.node_num)),
        (_STORE_KEY, identity.store_id),
        (_TO_KEY, str(to_node_num)),
        (_LEVEL_KEY, str(LEVEL)),
        *(((_START_KEY, start.encode()),) if start is not None else ()),
    )


AdmitStart = Callable[[Identity, Start | None, bool], Awaitable[None]]
"""(peer, its start, whether to record it): see `StartGuard.admit`."""


class PeerGuard:
    """Decides who may send to this process. An IdentityError is a refusal; its text is for the operators of both
    processes. An OSError means that the sender could not be recorded. A sender must also show one of `tokens`: callers
    check that first, with `has_valid_token`."""

    def __init__(self, directory: DataDirectory, tokens: Sequence[str], admit_start: AdmitStart) -> None:
        self._directory = directory
        self._admit_start = admit_start
        self._tokens = tuple(token.encode() for token in tokens)
        self._recording = asyncio.Lock()
        self.levels = PeerLevels(directory)

    def has_valid_token(self, metadata: Mapping[str, str]) -> bool:
        given = metadata.get(TOKEN_KEY, "").encode()
        right = [hmac.compare_digest(given, token) for token in self._tokens]  # all, to prevent timing attacks
        return any(right)

    async def admit_stream(self, metadata: Mapping[str, str]) -> int:
        """Check and record the sender of a link or stream. Returns its node number."""
        mine = self._directory.identity
        to = metadata.get(_TO_KEY, "")
        if to != str(mine.node_num):
            raise IdentityError(f"this is {mine.node_id}, number {mine.node_num}; the message was meant for '{to}'")
        number = metadata.get(_NUMBER_KEY, "")
        if not number.isascii() or not number.isdigit() or len(number) > 10:
            raise IdentityError(f"'{number}' is not a node number")
        sender = Identity(
            metadata.get(NODE_KEY, ""), metadata.get(_STORE_KEY, ""), metadata.get(_CLUSTER_KEY, ""), int(number)
        )
        level = parse_level(metadata.get(_LEVEL_KEY, ""))
        if level < FLOOR:
            raise IdentityError(below_floor_message(sender.node_id or "a process"))
        await self._admit(sender)
        try:
            await self._admit_start(sender, parse_start(metadata.get(_START_KEY, "")), True)
        except StartError as error:
            raise IdentityError(str(error)) from error
        self.levels.heard(sender.node_num, sender.node_id, level)
        if self._directory.peers.level_of(sender.node_num) != level:
            async with self._recording:
                await to_thread(self._directory.peers.update, sender.node_num, level=level)
        return sender.node_num

    async def admit_answer(self, answer: PeerAnswer, to_node_num: int) -> None:
        """Check the process at the address of a peer, before Raft frames are sent to it."""
        mine = self._directory.identity
        if answer.identity.node_num != to_node_num:
            raise IdentityError(
                f"node number {to_node_num} was expected, {answer.identity.node_id or 'an unnamed process'} "
                f"with number {answer.identity.node_num} answered"
            )
        if answer.known_store_id not in ("", mine.store_id):
            raise IdentityError(
                f"{answer.identity.node_id} knows {mine.node_id} with store {answer.known_store_id}, not with "
                f"{mine.store_id}: this data directory is not the one that took part before"
            )
        await self._admit(answer.identity)
        await self._admit_start(answer.identity, answer.start, True)

    async def answer_to(self, asker: PeerAnswer) -> raft_pb2.Identity:
        """The answer to a process that asks with its own identity. The start of a recorded peer that already serves is
        recorded, unless it is refused. Whether it may send is decided when it connects."""
        mine = self._directory.identity
        peers = self._directory.peers
        who = asker.identity
        taken = None
        if mine.cluster_id and who.cluster_id == mine.cluster_id and who.node_num in peers.numbers():
            with suppress(IdentityError):  # the answer names the recorded start instead, which is the objection
                peers.check(who.node_num, who.node_id, who.store_id)
                await self._admit_start(who, asker.start, not asker.is_starting)
                taken = asker.start if asker.is_starting else None
        return own_message(self._directory, who, taken)

    async def _admit(self, peer: Identity) -> None:
        mine = self._directory.identity
        if not mine.cluster_id or peer.cluster_id != mine.cluster_id:
            raise IdentityError(
                f"{peer.node_id or 'a process'} belongs to cluster '{peer.cluster_id}', "
                f"{mine.node_id} belongs to cluster '{mine.cluster_id}'"
            )
        peers = self._directory.peers
        if peers.check(peer.node_num, peer.node_id, peer.store_id):
            return
        async with self._recording:
            await to_thread(peers.record, peer.node_num, peer.node_id, peer.store_id)


def readable(metadata: Iterable[tuple[str, str | bytes]] | None) -> dict[str, str]:
    """The text metadata of a call. Flotta uses no binary metadata."""
    return {key: value for key, value in metadata or () if isinstance(value, str)}
