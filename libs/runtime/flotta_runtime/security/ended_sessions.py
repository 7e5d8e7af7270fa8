"""The record of console sessions that were signed out, which admin services and coordinators exchange. Pure.

Records merge in any order and any number of times (a state-based CRDT). A session that has ended in one record has
ended in every merge of it: if its id no longer fits, all sessions up to its start time end instead.
"""

from __future__ import annotations

from typing import Final

from flotta_proto.flotta.gateways_pb2 import EndedSessions

SESSIONS_MAX: Final = 256
SESSION_ID_CHARS: Final = 16


def merge(*records: EndedSessions) -> EndedSessions:
    started_ms = {session_id: ms for record in records for session_id, ms in record.started_ms.items()}
    surplus_ms = sorted(started_ms.values())[:-SESSIONS_MAX]
    ended_until_ms = max([*surplus_ms, *(record.ended_until_ms for record in records)])
    return EndedSessions(
        started_ms={session_id: ms for session_id, ms in started_ms.items() if ms > ended_until_ms},
        ended_until_ms=ended_until_ms,
        complete_from_ms=min((record.complete_from_ms for record in records if record.complete_from_ms), default=0),
    )


def has_ended(record: EndedSessions, session_id: str, started_ms: int) -> bool:
    return started_ms <= record.ended_until_ms or session_id in record.started_ms
