"""Errors of mirroring. Each message is one sentence."""

from __future__ import annotations

from typing import Final

from flotta_cluster.errors import KvCode

SOURCE_PREFIX: Final = "the source of this mirror answers: "


def without_source(message: str) -> str:
    """A message as the source of a mirror has worded it."""
    return message.removeprefix(SOURCE_PREFIX)


class MirrorFailure(Exception):
    """Base class of the errors of mirroring."""

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.message = message


class SourceLost(MirrorFailure):
    """The source has given no usable answer. If `was_sent` is false, the request was certainly not done."""

    def __init__(self, was_sent: bool, message: str) -> None:
        super().__init__(message)
        self.was_sent = was_sent


class NotReached(MirrorFailure):
    """The mirror did not come to a revision of its source in time."""


class MirrorStalled(NotReached):
    """The mirror will not reach the revision before an operator has decided about `SourceDoubtful`."""


class SourceRefused(MirrorFailure):
    """The source answered a request with another code than OK."""

    def __init__(self, code: KvCode, message: str) -> None:
        super().__init__(f"the source refuses: {message}")
        self.code = code


class SourceChanging(MirrorFailure):
    """The source's shard does not have the same keys as the mirror's, because shards were split or merged."""


class SourceHistoryGone(MirrorFailure):
    """The source cannot return the requested changes. A mirror that needs them must be copied from scratch."""


class SourceDoubtful(MirrorFailure):
    """The source may lack rows that it had. Only an operator can decide whose rows are right."""


class MovedOn(MirrorFailure):
    """Another gateway also copies the source's changes to the mirror's shard, and was faster."""
