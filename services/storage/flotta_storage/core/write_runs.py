"""The results of a run of `kv.write@1`, which are nearly everything that a shard applies. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import repeat
from typing import overload

from flotta_storage.core.writes import WriteKind, WriteResult


class WriteResults(Sequence[WriteResult]):
    """The results of a run of writes. All writes were done, except for `others`, by position. A result is made when
    it is read, because only the node that proposed the write reads it."""

    __slots__ = ("_revisions", "created_ms", "others")

    def __init__(self, revisions: range, others: Mapping[int, WriteResult], created_ms: bytes = b"") -> None:
        """Describe the results of a run of writes.

        `created_ms`: for each write the creation time of the row that it put, as `AppliedRun` has it.
        """
        self._revisions = revisions
        self.others = others
        self.created_ms = created_ms

    def revisions_if_done(self) -> range | None:
        """The revisions of all writes; None: some writes have another result."""
        return None if self.others else self._revisions

    def __len__(self) -> int:
        return len(self._revisions)

    @overload
    def __getitem__(self, index: int) -> WriteResult: ...

    @overload
    def __getitem__(self, index: slice) -> list[WriteResult]: ...

    def __getitem__(self, index: int | slice) -> WriteResult | list[WriteResult]:
        if isinstance(index, slice):
            return [self[position] for position in range(len(self))[index]]
        position = range(len(self))[index]
        revision = self._revisions[position]
        return self.others.get(position) or WriteResult(WriteKind.OK, revision, revision)

    def __iter__(self) -> Iterator[WriteResult]:
        if self.others:
            return map(self.__getitem__, range(len(self)))
        return map(WriteResult, repeat(WriteKind.OK), self._revisions, self._revisions)
