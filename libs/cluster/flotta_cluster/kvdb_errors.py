"""Reads the redirects of KvDB's own servers, which send sentences in place of trailers. Pure."""

from __future__ import annotations

from typing import Final

from flotta_cluster.errors import NotLeader, ShardMoved

_LEADER_HINT_WORDS: Final = "Leader hint: "


def error_name(details: str) -> str:
    """The name of the redirect that a FAILED_PRECONDITION stands for; empty for other errors."""
    if _LEADER_HINT_WORDS in details or details.startswith("Not the leader"):
        return NotLeader.name
    return ShardMoved.name if details.startswith("Shard has moved") else ""


def leader_hint(details: str) -> str | None:
    """The leader's address. KvDB writes "null" for an unknown one."""
    _, words, hint = details.rpartition(_LEADER_HINT_WORDS)
    return hint.strip() if words and ":" in hint else None
