"""The lock that `cache.lock` returns: one cache row, which holds its owner's token."""

from __future__ import annotations

import logging
import math
import pickle
import threading
import time
import uuid
from types import SimpleNamespace
from typing import Self

from flotta import (
    AlreadyExistsError,
    FlottaError,
    InvalidArgumentError,
    LockLostError,
    LockTimeoutError,
    OutcomeUnknownError,
    Transaction,
)
from flotta._core.arguments import as_ttl
from flotta.contrib._tables import SharedTable

logger = logging.getLogger("flotta.contrib.django")


class CacheLock:
    """The lock that `cache.lock` returns.

    Has the methods of redis-py's lock. Times are in seconds. Not reentrant, and not renewed in the background.
    """

    def __init__(
        self,
        table: SharedTable,
        key: bytes,
        trailer: bytes,
        *,
        timeout: float | None,
        sleep: float,
        blocking: bool,
        blocking_timeout: float | None,
        thread_local: bool,
    ) -> None:
        if timeout is not None and timeout < 0:
            raise InvalidArgumentError(f"timeout must be at least 0, not {timeout}")
        self._table = table
        self._key = key
        self._trailer = trailer
        self.name = key.decode(errors="replace")
        self.timeout = timeout
        self.sleep = sleep
        self.blocking = blocking
        self.blocking_timeout = blocking_timeout
        self._owner = threading.local() if thread_local else SimpleNamespace()
        self._abandoned: set[bytes] = set()  # tokens that a failed call may have left in the row

    def __enter__(self) -> Self:
        if not self.acquire():
            raise LockTimeoutError(f"the lock {self.name!r} is held by another owner")
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def acquire(
        self, sleep: float | None = None, blocking: bool | None = None, blocking_timeout: float | None = None
    ) -> bool:
        if sleep is None:
            sleep = self.sleep
        if blocking is None:
            blocking = self.blocking
        if blocking_timeout is None:
            blocking_timeout = self.blocking_timeout
        deadline = math.inf if blocking_timeout is None else time.monotonic() + blocking_timeout
        while not self._try_acquire():
            if not blocking or time.monotonic() + sleep > deadline:
                return False
            time.sleep(sleep)
        return True

    def release(self) -> None:
        if self._token is None and self._delete_abandoned():
            return
        token = self._require_token()
        self._owner.token = None  # before the delete, after which another thread may store its own
        try:
            was_held = self._delete(token)
        except BaseException:
            self._abandoned.add(token)
            raise
        if not was_held:
            raise self._lost()

    def locked(self) -> bool:
        return self._table.run(lambda table: table.get(self._key, head_only=True)) is not None

    def owned(self) -> bool:
        entry = self._table.run(lambda table: table.get(self._key))
        if entry is None:
            return False
        return entry.value == self._token or entry.value in self._abandoned

    def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        token = self._require_token()
        if not self.timeout:
            raise InvalidArgumentError(f"the lock {self.name!r} has no timeout to extend")
        if additional_time <= 0:
            raise InvalidArgumentError(f"additional_time must be above 0, not {additional_time}")

        def renew(t: Transaction[bytes]) -> None:
            entry = t.get(self._key)
            if entry is None or entry.value != token:
                raise self._lost()
            seconds = additional_time
            if not replace_ttl:
                # Each duration comes from one clock, so this machine's need not agree with the cluster's.
                granted_s = (entry.expire_time_ms - entry.create_time_ms) / 1000
                held_s = time.monotonic() - self._owner.acquired_s
                seconds += max(0, granted_s - held_s)
            t.put(self._key, token, ttl_ms=as_ttl(math.ceil(seconds * 1000)))

        self._table.run(lambda table: table.transact(renew))
        return True

    def reacquire(self) -> bool:
        return self.extend(self.timeout or 0, replace_ttl=True)

    @property
    def _token(self) -> bytes | None:
        return getattr(self._owner, "token", None)

    def _try_acquire(self) -> bool:
        self._delete_abandoned()
        token = pickle.dumps(uuid.uuid4().hex) + self._trailer  # a pickle, so that `cache.get` can read the row
        ttl_ms = as_ttl(math.ceil((self.timeout or 0) * 1000))
        try:
            self._table.run(lambda table: table.put(self._key, token, ttl_ms=ttl_ms, if_absent=True))
        except AlreadyExistsError:
            return False
        except BaseException as error:  # also an interruption, such as a task's time limit
            if isinstance(error, OutcomeUnknownError) or not isinstance(error, FlottaError):
                self._abandon(token)
            raise
        self._owner.acquired_s = time.monotonic()
        self._owner.token = token
        return True

    def _abandon(self, token: bytes) -> None:
        """Undo a put that may have been applied. The token is kept, since the put may also arrive after the delete."""
        self._abandoned.add(token)
        try:
            self._delete(token)
        except FlottaError as error:
            logger.warning("the lock %r may stay locked until it expires or is deleted: %s", self.name, error)

    def _delete_abandoned(self) -> bool:
        """Returns whether one of the tokens held the lock."""
        was_held = False
        for token in list(self._abandoned):
            was_held |= self._delete(token)
            self._abandoned.discard(token)
        return was_held

    def _delete(self, token: bytes) -> bool:
        delete = self._table.table.conditional().if_value(self._key, token).delete(self._key)
        return self._table.run(lambda _: delete.commit()).succeeded

    def _require_token(self) -> bytes:
        token = self._token
        if token is None:
            raise self._lost()
        return token

    def _lost(self) -> LockLostError:
        return LockLostError(f"the lock {self.name!r} is not held: it expired, was deleted, or was never acquired")
