"""Proves that each answer of a source's shard continues the history that the mirror's shard has copied.

The source gives each Raft term a random id (`flotta_storage/core/named_terms.py`), and names it in its answers. The
mirror stores the id and the revision with its rows, as their *witness*. A source that restarts from older disks begins
a new term, and ends the old one before that revision.

Invariant: once a shard has a witness, it takes rows only from a source that has shown this witness together with the
witness of these rows. A source that does not show it is never assumed to have it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from flotta_cluster.witnesses import has_all_keys, shows_all
from flotta_proto.flotta.mirror_pb2 import TermLog, Witness

from flotta_gateway.core.mirror_failures import MirrorFailure, SourceDoubtful
from flotta_gateway.core.scans import Residue
from flotta_gateway.mirrors.replication.source_checks import UNPROVEN
from flotta_gateway.mirrors.replication.source_shard import FollowedShard

UNNAMED: Final = "the source's shard has a new leader, which has not recorded its term yet"


class SourceLineage:
    """Checks that each answer of the source continues the history that the mirror's shard has copied.

    The witnesses of a mirror's shard with these keys, and of the answers that it is about to take. Without any, as
    with Armada or a source whose upgrade to 0.10.0 is held, every answer is admitted. `admit_term` raises unless the
    other shards of the mirror agree to a new term (`table_trust.py`).
    """

    def __init__(
        self,
        source: FollowedShard,
        keys: Residue,
        witnesses: Sequence[Witness] = (),
        admit_term: Callable[[int], Awaitable[None]] | None = None,
    ) -> None:
        self._admit_term = admit_term
        self._source = source
        self._keys = keys
        self._current_id = 0  # of the source's term, when it was last asked
        self.witnesses = witnesses

    @property
    def witness(self) -> Witness | None:
        """The one that covers all keys, if there is one."""
        return next((witness for witness in self.witnesses if has_all_keys(witness, *self._keys)), None)

    async def verify(self) -> TermLog:
        """The source's term log. Raises SourceDoubtful unless it shows all witnesses."""
        log = await self._source.terms()
        if not shows_all(log, self.witnesses):
            raise SourceDoubtful(UNPROVEN)
        self._current_id = log.current_id
        return log

    async def admit(self, term_id: int, revision: int) -> None:
        """Take over the witness of an answer. An answer from the same term as the last one needs no further request.
        Raises SourceDoubtful, or MirrorFailure if the answer must be read again."""
        if not term_id and self.witnesses and all(revision < witness.revision for witness in self.witnesses):
            await self.verify()  # the changes are older than the source's first named term, which a page has shown
        elif self._is_new(term_id):
            await self._check(term_id, revision)
        self._advance(term_id, revision)

    async def admit_page(self, revision: int) -> None:
        """Like `admit`, for rows that were just read. Scans name no term, so the one from before must cover them."""
        term_id = self._current_id
        if term_id or self.witnesses:
            await self._check(term_id, revision)
        self._advance(term_id, revision)

    async def _check(self, term_id: int, revision: int) -> None:
        if not shows_all(await self.verify(), [self._witness_at(term_id, revision)]):
            raise MirrorFailure(UNNAMED)
        if self._admit_term is not None and self._is_new(term_id):
            await self._admit_term(term_id)

    def _is_new(self, term_id: int) -> bool:
        return any(witness.term_id != term_id for witness in self.witnesses)

    def _advance(self, term_id: int, revision: int) -> None:
        """A page may be newer than the changes that are read after it."""
        if term_id and all(witness.revision <= revision for witness in self.witnesses):
            self.witnesses = [self._witness_at(term_id, revision)]

    def _witness_at(self, term_id: int, revision: int) -> Witness:
        index, count = self._keys
        return Witness(term_id=term_id, revision=revision, shard_index=index, shard_count=count)
