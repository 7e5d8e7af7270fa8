"""The bound on the record of ended sessions."""

from __future__ import annotations

from random import Random

from flotta_proto.flotta.gateways_pb2 import EndedSessions
from flotta_runtime.security.ended_sessions import SESSIONS_MAX, has_ended, merge


def test_full_record_ends_the_oldest_sessions_and_revives_none() -> None:
    starts_ms = list(range(2, 4 * SESSIONS_MAX + 1, 2))
    Random(1).shuffle(starts_ms)
    records = [EndedSessions(), EndedSessions()]
    for number, ms in enumerate(starts_ms):
        records[number % 2] = merge(records[number % 2], EndedSessions(started_ms={str(ms): ms}))
    record = merge(*records)
    assert record == merge(*reversed(records), record)
    assert len(record.started_ms) == SESSIONS_MAX
    assert all(has_ended(record, str(ms), ms) for ms in starts_ms)
    assert has_ended(record, "open", 2 * SESSIONS_MAX - 1)
    assert not has_ended(record, "open", 2 * SESSIONS_MAX + 1)
