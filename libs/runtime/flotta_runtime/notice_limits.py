"""Fits the notices of a process into a message to the coordinators, who refuse all of it if they are too many or too
long. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

from flotta_cluster.health.kinds import REJECTION_KINDS, is_problem
from flotta_cluster.health.public_text import mask_urls
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice

# Release 0.10.0 has the same limits, so they cannot be raised.
NOTICES_MAX: Final = 10
NOTICE_CHARS_MAX: Final = 1_000  # of the kind and the text together


def fit_notices(notices: Iterable[NodeNotice], who: str = "") -> list[NodeNotice]:
    """The worst come first. If there are too many, the last one counts the rest. It has the kind of the worst of those,
    so it is a problem only if one of them is. `who`: the process, if the texts name it."""
    ranked = _worst_first(notices)
    if len(ranked) > NOTICES_MAX:
        left_out = ranked[NOTICES_MAX - 1 :]
        kinds = ", ".join(dict.fromkeys(notice.kind for notice in left_out))
        text = f"{who} has {len(left_out)} more findings that are not shown: {kinds}".lstrip()
        ranked[NOTICES_MAX - 1 :] = [NodeNotice(kind=left_out[0].kind, text=text)]
    return [_shortened(notice) for notice in ranked]


def _worst_first(notices: Iterable[NodeNotice]) -> list[NodeNotice]:
    """Obstacles to a restart lead, because `flotta may-restart` needs them. Each kind of problem comes before a second
    notice of any kind."""
    seen: Counter[str] = Counter()

    def rank(notice: NodeNotice) -> tuple[bool, bool, int]:
        seen[notice.kind] += 1
        return notice.kind not in REJECTION_KINDS, not is_problem(notice.kind), seen[notice.kind]

    return sorted(notices, key=rank)


def _shortened(notice: NodeNotice) -> NodeNotice:
    text = mask_urls(notice.text)
    chars_max = NOTICE_CHARS_MAX - len(notice.kind)
    return NodeNotice(kind=notice.kind, text=text if len(text) <= chars_max else f"{text[: chars_max - 1]}…")
