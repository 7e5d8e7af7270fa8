"""Decides up to which time a live copy is proven to be current. Pure.

A *proof* is a gateway's answer to `Watches/Prove`. It counts from when its request was sent, because the answer may
have been delayed. It counts only once the copy has applied the last change that it names for each shard.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from flotta_proto.flotta import watch_pb2 as pb

from flotta._core.watches.watch_progress import Place

PENDING_MAX: Final = 8  # more than are requested within one bound


class Proof(NamedTuple):
    """The answer for each shard, and when the request was sent."""

    sent_ms: int
    shards: Sequence[pb.ShardProof]


class Freshness:
    """The proofs of one watch. `place`: the position whose changes the copy has applied."""

    def __init__(self, place: Place) -> None:
        self._place = place._replace(revisions=place.revisions.copy())
        self._pending: deque[Proof] = deque(maxlen=PENDING_MAX)

    def position(self) -> pb.Position:
        """The position from which the next proof continues."""
        position = pb.Position(cluster_id=self._place.cluster_id, table_id=self._place.table_id)
        for (index, count), revision in self._place.revisions.items():
            position.shards.add(shard_index=index, shard_count=count, revision=revision)
        return position

    def add_proof(self, proof: Proof) -> Proof | None:
        """Returns the newest proof that counts now, if there is a new one."""
        self._pending.append(proof)
        return self._take_met()

    def note_applied(self, place: Place) -> Proof | None:
        """The copy has applied all changes up to `place`. Returns the same as `add_proof`."""
        known = self._place.revisions
        revisions = {shard: max(revision, known.get(shard, 0)) for shard, revision in place.revisions.items()}
        self._place = place._replace(revisions=revisions)
        return self._take_met()

    def _take_met(self) -> Proof | None:
        newest = next((proof for proof in reversed(self._pending) if self._is_met(proof)), None)
        if newest is None:
            return None
        while self._pending.popleft() is not newest:
            pass
        revisions = self._place.revisions
        for shard in newest.shards:  # the copy has no changes to apply in between
            residue = shard.shard_index, shard.shard_count
            revisions[residue] = max(revisions[residue], shard.revision)
        return newest

    def _is_met(self, proof: Proof) -> bool:
        """A proof from before a split is never met, and the next one replaces it."""
        revisions = self._place.revisions
        return all(
            revisions.get((shard.shard_index, shard.shard_count), -1) >= shard.last_change for shard in proof.shards
        )
