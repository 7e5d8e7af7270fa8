"""Authenticates a request by admin key or credential. An address that sends many wrong keys is throttled."""

from __future__ import annotations

import hmac
from collections.abc import Iterable
from typing import Final, NamedTuple

from flotta_cluster.errors import PermissionDenied, ServiceError, Unauthenticated, Unavailable
from flotta_cluster.permissions import Right
from flotta_runtime.clock import Clock
from flotta_runtime.rates import RequestRates
from flotta_runtime.security.credentials import Credentials

# Limits for one address; above them, its keys are not compared for a moment. A forgotten script with an old key stays
# below them.
WRONG_KEYS_PER_SECOND: Final = 10
WRONG_KEYS_AT_ONCE: Final = 100


class RefusedCaller(NamedTuple):
    """The refusal of a caller: its HTTP status and error."""

    status: int
    error: str
    retry_after_s: int = 0  # 0: the answer has no such header


class Caller(NamedTuple):
    """An authenticated caller: its name, and its permission on the cluster."""

    name: str  # in the log of requests, and in that of changes
    cluster: int  # the right on the cluster


THE_ADMIN_KEY: Final = Caller("the admin key", Right.ADMIN)
NOT_KNOWN_YET: Final = RefusedCaller(503, "credentials_not_known_yet", 1)


class Callers:
    """Authenticates callers by admin key or token, and throttles addresses that send wrong ones."""

    def __init__(self, api_key: str, credentials: Credentials, clock: Clock) -> None:
        self.use_keys([api_key])
        self._credentials = credentials
        self._clock = clock
        self._wrong_keys = RequestRates(WRONG_KEYS_PER_SECOND, WRONG_KEYS_AT_ONCE)

    def use_keys(self, api_keys: Iterable[str]) -> None:
        """Accept these admin keys from now on, and no others."""
        self._api_keys = [key.encode("utf-8") for key in api_keys]

    async def find(self, host: str, api_key: bytes, authorization: str | None) -> Caller | RefusedCaller:
        """Authenticate a request from the address `host`. If it has an `api_key`, `authorization` is ignored."""
        return await self._tried(host, api_key, None if api_key else authorization)

    async def sign_in(self, host: str, secret: str) -> Caller | RefusedCaller:
        """Authenticate a sign-in with the admin key or a token. A wrong secret counts as one failed attempt."""
        return await self._tried(host, secret.encode(), f"Bearer {secret}")

    async def holder(self, authorization: str) -> Caller | RefusedCaller:
        """The holder of a token that was accepted before, so asking is no try. It may have been revoked since."""
        wrong = RefusedCaller(401, "invalid_api_key")
        try:
            credential = await self._credentials.soon(authorization)
        except Unavailable:
            return NOT_KNOWN_YET
        except ServiceError:
            return wrong
        if self._credentials.is_enforced:
            return Caller(f"credential {credential.name}", credential.cluster)
        return wrong if self._credentials.are_known else NOT_KNOWN_YET

    def why_no_write(self, token: str, table_id: str, table: str) -> str:
        """Why gateways would refuse writes to this table with this token, or without one; empty if they would not, or
        if only they can say."""
        try:
            self._credentials.holder(f"Bearer {token}" if token else None).require(Right.WRITE, table_id, table)
        except (PermissionDenied, Unauthenticated) as error:
            return error.message
        except Unavailable:
            return ""
        return ""

    async def _tried(self, host: str, api_key: bytes, authorization: str | None) -> Caller | RefusedCaller:
        now_ms = self._clock.monotonic_ms()
        if wait_ms := self._wrong_keys.wait_ms(host, now_ms):
            return RefusedCaller(429, "too_many_wrong_api_keys", -(-wait_ms // 1000))
        if any(hmac.compare_digest(api_key, accepted) for accepted in self._api_keys):
            return THE_ADMIN_KEY
        caller = RefusedCaller(401, "invalid_api_key") if authorization is None else await self.holder(authorization)
        if isinstance(caller, RefusedCaller) and caller.status == 401 and (api_key or self._credentials.is_enforced):
            self._wrong_keys.admit(host, now_ms)
        return caller
