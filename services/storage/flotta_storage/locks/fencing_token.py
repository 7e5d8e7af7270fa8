"""How the fencing token of a lock rises. Pure.

Each grant of a lock has a token that is greater than all earlier ones. A client sends its token along with what it does
under the lock. A resource that refuses lower tokens than it has seen is safe from clients that have lost the lock.

A token is the time of the shard in milliseconds, or one more than the last token, if that is greater. So tokens rise
even when a backup brings back a lock with an older token. `lock_table.py` stores the last token in the row of the lock
before the client gets it, so the next leader goes on from there.
"""

from __future__ import annotations


def next_token(last: int, time_ms: int) -> int:
    return max(last + 1, time_ms)
