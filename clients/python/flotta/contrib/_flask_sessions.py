"""Saves a session of Flask-Session without undoing a concurrent request, such as a logout.

Flask-Session reads a session with the cache's `get`, and by default writes all of it back with `set` after every
request. Here, a save applies only what its request has changed, and a session that is gone stays gone.
"""

from __future__ import annotations

import pickle
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from cachelib.serializers import RedisSerializer

from flotta import Entry, Table, Transaction

_ATTRIBUTE = "_flotta_session"  # of Flask's request


@dataclass
class OpenSession:
    """A session's row, as its request last read or saved it."""

    cache_key: str
    row_key: bytes
    data: bytes

    def save(
        self, table: Table[bytes], data: bytes, ttl_ms: float | timedelta | None, serializer: RedisSerializer
    ) -> bool:
        """Returns whether the session still exists."""

        def merge(t: Transaction[bytes]) -> bool:
            if (row := t.get(self.row_key)) is None:
                return False
            merged = _merge(serializer.loads(self.data), serializer.loads(data), serializer.loads(row.value))
            t.put(self.row_key, serializer.dumps(merged), ttl_ms=ttl_ms)
            return True

        replace = table.conditional().if_value(self.row_key, self.data).put(self.row_key, data, ttl_ms=ttl_ms)
        exists = replace.commit().succeeded or table.transact(merge)
        self.data = data
        return exists


def note_read(cache: object, cache_key: str, row: Entry[bytes]) -> None:
    """Flask opens the session before the application's code runs, so that is a request's first read."""
    request = _request_with_sessions_in(cache)
    if request is not None and not hasattr(request, _ATTRIBUTE):
        setattr(request, _ATTRIBUTE, OpenSession(cache_key, row.key, row.value))


def find_session(cache: object, cache_key: str) -> OpenSession | None:
    """None unless the key is that of the current request's session, and the request has found it stored."""
    session: OpenSession | None = getattr(_request_with_sessions_in(cache), _ATTRIBUTE, None)
    if session is None or session.cache_key != cache_key:
        return None
    flask = sys.modules["flask"]
    session_key = flask.current_app.session_interface.key_prefix + flask.session.sid
    return session if cache_key == session_key else None


def _request_with_sessions_in(cache: object) -> Any:
    if "flask_session" not in sys.modules:  # cachelib also works without Flask
        return None
    flask = sys.modules["flask"]
    if flask.has_request_context() and getattr(flask.current_app.session_interface, "cache", None) is cache:
        return flask.request
    return None


def _merge(read: Mapping[Any, Any], saved: Mapping[Any, Any], stored: Mapping[Any, Any]) -> dict[Any, Any]:
    """Apply the changes from `read` to `saved` to `stored`. Pickles also compare objects without `__eq__`."""
    removed = read.keys() - saved.keys()
    unchanged = {name for name in read.keys() - removed if pickle.dumps(saved[name]) == pickle.dumps(read[name])}
    kept = {name: value for name, value in stored.items() if name not in removed}
    return kept | {name: value for name, value in saved.items() if name not in unchanged}
