"""The order in which ready jobs are taken. This is a stored format. Pure.

Ready jobs are ordered by id, so a group's backlog would precede all later jobs. A *successor*, the job that follows a
finished one of its group, therefore gets the last *rank*. It has a waiting marker with that number as its due time,
and with the id of the last ready job in `behind`. Ranks are times in the past, so a release that knows no ranks
sees an ordinary job that is due.
"""

from __future__ import annotations

from typing import Final

from flotta_cluster.queue_rows import JOB_ID, PRIORITY_MAX, RANKS_END, QueueKeys, decode_marker, job_id_of

GROUPED_ID_PREFIX: Final = f"{PRIORITY_MAX:02x}"  # jobs with a group have priority 0


def id_ahead(keys: QueueKeys, key: bytes, marker: bytes) -> str:
    """The last id that goes before this marker's job; empty if the job has no rank."""
    if not 0 < (keys.due_ms_of(key) or 0) < RANKS_END:
        return ""
    decoded = decode_marker(marker)
    return decoded.behind if decoded is not None and JOB_ID.fullmatch(decoded.behind) else ""


def take_position(keys: QueueKeys, key: bytes, marker: bytes) -> bytes:
    """The sort key of a ready job, given the key and value of its marker."""
    if behind := id_ahead(keys, key, marker):
        return behind.encode() + key.removeprefix(keys.waiting())
    return job_id_of(key).encode()


def successor_position(job_id: str) -> bytes:
    """The sort key of a successor that no take has promoted yet. It follows all ids of its priority."""
    return f"{GROUPED_ID_PREFIX}z{job_id}".encode()
