"""Authenticates users by their tokens or certificates, and checks their permissions.

Invariants:
- While no credential exists, `holder` ignores tokens, and gives every caller the permissions of `ALL_ALLOWED`. The
  admin API takes only its own key then.
- The same holds until a coordinator has sent the credentials. So a gateway must serve nothing before `are_known`.
- The first credential takes no permissions from callers without a token. They keep theirs until an operator changes
  those of `anonymous`.
- A credential has its own permissions, and those granted to `anonymous`, but none of its implicit ones.
- A certificate counts only for a caller without a token. An unbound or expired one counts as `anonymous`.
- A signed token can name only a credential that has no token of its own.
- Once a credential exists, `holder` refuses an invalid token, even if anonymous callers have the permission.
- If a process knows credentials, but no coordinator responds for `TRUSTED_MS`, `holder` rejects all callers, because it
  would miss a revocation.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from copy import copy
from hashlib import sha256
from typing import Final, NamedTuple, Self

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import PermissionDenied, Unauthenticated, Unavailable
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER, Right
from flotta_proto.flotta import access_pb2 as pb

from flotta_runtime.clock import SYSTEM_CLOCK, Clock
from flotta_runtime.config.texts import AUTHORIZATION_CHARS_MAX
from flotta_runtime.security.client_certificates import CERTIFICATE_KEY, identity_of, is_certificate, subject_of

TRUSTED_MS: Final = 3_600_000
SILENT_MS: Final = 10_000  # after this time the operator is warned
KNOWN_MAX: Final = 10_000  # tokens whose credentials are remembered
REFUSED_MAX: Final = 1_000  # refused tokens that are remembered for `REFUSED_MS`
REVOKED_MAX: Final = 1_000
REFUSED_MS: Final = 1_000
KNOWN_S: Final = 1.0  # longest wait for credentials when a process starts, or for a new key
HEADER: Final = "authorization"
_BAD_HEADER: Final = "authorization must be: Bearer TOKEN"

Metadata = Iterable[tuple[str, str | bytes]]


class GrantLimits(NamedTuple):
    """Limits of one grant, per second; 0: no limit."""

    rate: int = 0  # requests
    bytes: int = 0  # keys and values that are written
    keys: int = 0  # keys that requests name, and that scans find


class KnownCredential:
    """A credential and its permissions. `anonymous`: what was granted to all callers, which it has as well; None: it
    has only its own. `services`: the only gRPC services that the credential is for; None: all."""

    __slots__ = ("_all", "_anonymous", "_hint", "_permissions", "cluster", "is_limited", "limits", "name", "services")

    def __init__(
        self,
        name: str,
        permissions: Mapping[str, int],
        limits: Mapping[str, GrantLimits] | None = None,
        *,
        anonymous: KnownCredential | None = None,
        services: Collection[str] | None = None,
    ) -> None:
        self.name = name
        self.cluster = permissions.get(CLUSTER, Right.NONE)  # without those of anonymous, whom the admin API refuses
        self.limits = limits or {}  # by scope; a table's own grant replaces that for all tables
        self.is_limited = any(any(grant_limits) for grant_limits in self.limits.values())
        self.services = services
        self._all = permissions.get(ALL_TABLES, Right.NONE)
        self._permissions = permissions
        self._anonymous = anonymous
        self._hint = ""

    def for_unbound(self, identity: str) -> Self:
        """A copy of these permissions, whose refusals name the caller's certificate."""
        holder = copy(self)
        holder._hint = f"; the client's certificate has the identity {identity}, which is bound to no credential"
        return holder

    def permission_on(self, table_id: str) -> int:
        """The permission on a table; on `ALL_TABLES`, the permission to create tables."""
        own = self._permissions.get(table_id, self._all)
        return own if self._anonymous is None else max(own, self._anonymous.permission_on(table_id))

    def writes(self) -> str:
        """Which keys the credential's own permissions let it write, in words; empty for none."""
        if self._all >= Right.WRITE:
            return "all keys"
        return "some tables" if any(right >= Right.WRITE for right in self._permissions.values()) else ""

    def require(self, right: Right, table_id: str, table: str) -> None:
        """Raises PermissionDenied, or Unauthenticated if the caller sent no token. `table` is the table's name, for the
        message."""
        if self.permission_on(table_id) < right:
            on = "all tables" if table_id == ALL_TABLES else f"table {table}"
            self._refuse(f"{right.name.lower()} on {on}")

    def require_cluster(self, right: Right) -> None:
        """Like `require`, for permissions on the cluster."""
        theirs = self._anonymous.cluster if self._anonymous is not None else Right.NONE
        if max(self.cluster, theirs) < right:
            self._refuse(f"{right.name.lower()} on the cluster")

    def require_any(self, service: str = "") -> None:
        """Raises if the credential has no permission at all, or is not for this service."""
        if self.services is not None and service not in self.services:
            raise Unauthenticated(f"{self.name} is for {', '.join(sorted(self.services))} alone")
        if not any(self._permissions.values()) and (
            self._anonymous is None or not any(self._anonymous._permissions.values())
        ):
            self._refuse("any permission")

    def _refuse(self, what: str) -> None:
        if self.name == ANONYMOUS:
            raise Unauthenticated(f"this needs a token that has {what}{self._hint}")
        raise PermissionDenied(f"credential {self.name} lacks {what}")


ALL_ALLOWED: Final = KnownCredential(ANONYMOUS, {ALL_TABLES: Right.ADMIN, CLUSTER: Right.READ})
"""The permissions of all callers while no credential exists, and of `anonymous` until an operator changes them."""
NOTHING_GRANTED: Final = KnownCredential(ANONYMOUS, {})

Verify = Callable[[str], tuple[str, float]]
"""Returns the name in a signed token, and its end in seconds since 1970. Raises Unauthenticated for an invalid token,
and Unavailable if its key may still be fetched."""


class Credentials:
    """The credentials that this process knows. `own`: tokens that are valid for this process only."""

    def __init__(self, clock: Clock, *, own: Mapping[str, KnownCredential] | None = None) -> None:
        self._clock = clock
        self.verify: Verify | None = None  # checks signed tokens, if the process accepts them
        self.next_fetch: Callable[[], Awaitable[None]] | None = None  # waits for the next fetch of their keys
        self._own = {digest_of(token): (holder, 0) for token, holder in (own or {}).items()}
        self._by_name: dict[str, pb.Credential] = {}
        self._holders: dict[str, KnownCredential] = {}  # decoded on first use: each change brings all credentials
        # Credentials, each with the end of its token's validity in monotonic time; 0: no end.
        self._by_digest: dict[str, tuple[str, int]] = {}
        self._by_identity: dict[str, str] = {}  # the credentials of certificates
        self._known: dict[str, tuple[KnownCredential, int]] = {}
        # The reason of each refusal, the class of its error, and when the refusal is forgotten.
        self._refused: dict[str, tuple[str, type[Unauthenticated | Unavailable], int]] = {}
        self._revoked: dict[str, str] = {}  # the credentials of the tokens that were revoked last, by digest
        self._heard_ms = 0
        self._first = asyncio.Event()
        self.is_enforced = False
        self.anonymous = ALL_ALLOWED
        self.granted_to_anonymous = NOTHING_GRANTED  # without its implicit permissions
        self.on_change: list[Callable[[], None]] = []  # called when any right may have changed

    @classmethod
    def unenforced(cls) -> Self:
        """The state of a cluster that has no credentials."""
        credentials = cls(SYSTEM_CLOCK)
        credentials.take(pb.AccessState())
        return credentials

    async def known(self) -> None:
        """Return once a coordinator has sent the credentials."""
        await self._first.wait()

    @property
    def are_known(self) -> bool:
        return self._first.is_set()

    def forget(self) -> None:
        """Check every token again, because the credentials or the keys of signed tokens have changed."""
        self._known = {}
        self._refused = {}
        for notify in self.on_change:
            notify()

    def forget_refusals(self) -> None:
        """Check refused tokens again."""
        self._refused = {}

    def heard(self) -> None:
        """A coordinator reported that nothing changed."""
        self._heard_ms = self._clock.monotonic_ms()

    def take(self, state: pb.AccessState) -> None:
        """Use this newest state."""
        self.heard()
        self._by_name = {credential.name: credential for credential in state.credentials}
        earlier = self._revoked | {digest: name for digest, (name, _) in self._by_digest.items()}
        self._by_digest = {
            token.digest: (name, self._heard_ms + token.left_ms if token.left_ms else 0)
            for name, credential in self._by_name.items()
            for token in credential.tokens
        }
        self._by_identity = {
            identity: credential.name for credential in state.credentials for identity in credential.certificates
        }
        revoked = [(digest, name) for digest, name in earlier.items() if digest not in self._by_digest]
        self._revoked = dict(revoked[-REVOKED_MAX:])
        stored = self._by_name.get(ANONYMOUS)
        self.anonymous = ALL_ALLOWED if stored is None else _holder(stored)
        self.granted_to_anonymous = granted_to_anonymous(state)
        self._holders = {ANONYMOUS: self.anonymous}
        self.is_enforced = bool(self._by_name)
        self._first.set()
        self.forget()

    def silent_ms(self) -> int:
        """Time since a coordinator was heard; 0 while no credential exists."""
        return self._clock.monotonic_ms() - self._heard_ms if self.is_enforced else 0

    def remark(self) -> str:
        """A warning for the operator about silent coordinators; empty if there is none."""
        silent_ms = self.silent_ms()
        if silent_ms < SILENT_MS:
            return ""
        left_min = max(0, TRUSTED_MS - silent_ms) // 60_000
        text = f"it has had no contact with a coordinator for {silent_ms // 1000} s and may have missed revocations"
        return (
            f"{text}; in {left_min} min it will reject all clients" if left_min else f"{text}; it rejects all clients"
        )

    def holder(self, presented: str | None) -> KnownCredential:
        """The credential of a caller with this `authorization` header. Raises Unauthenticated for an invalid token, and
        Unavailable for one that cannot be checked now. Long calls must ask again for each request, since the token may
        have been revoked."""
        if not self.is_enforced:
            return ALL_ALLOWED
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._heard_ms >= TRUSTED_MS:
            raise Unavailable(
                f"this process cannot check permissions: {self.remark()}", ErrorInfo(ErrorReason.NOT_READY)
            )
        if presented is None:
            return self.anonymous
        entry = self._known.get(presented)
        if entry is None:
            entry = self._looked_up(presented, now_ms)
        holder, until_ms = entry
        if until_ms and now_ms >= until_ms:
            if not is_certificate(presented):
                raise Unauthenticated("the token has expired")
            holder, _ = self._looked_up(presented, now_ms)
        return holder

    def name_of(self, presented: str | None) -> str:
        """For operators, the credential that a token belongs to, also if it has expired or was recently revoked. Empty
        if that is not known."""
        if presented is None:
            return ANONYMOUS if self.is_enforced else ""
        if is_certificate(presented):
            return self._by_identity.get(identity_of(presented, self._clock.wall_ms())) or self.name_of(None)
        if presented in self._known:
            return self._known[presented][0].name
        digest = digest_in(presented)
        return self._by_digest[digest][0] if digest in self._by_digest else self._revoked.get(digest, "")

    def valid_ms(self, presented: str | None) -> int:
        """How much longer `holder` accepts a caller that it has just accepted, unless `on_change` is called."""
        end_ms = self._heard_ms + TRUSTED_MS
        if presented is not None:
            _, until_ms = self._known[presented]
            end_ms = min(end_ms, until_ms or end_ms)
        return max(end_ms - self._clock.monotonic_ms(), 0)

    async def soon(self, presented: str | None) -> KnownCredential:
        """Like `holder`, but waits up to `KNOWN_S` for credentials or keys that are not known yet. If no credentials
        come, the result is `ALL_ALLOWED`: look at `are_known`."""
        with suppress(TimeoutError):
            if not self.are_known:
                async with asyncio.timeout(KNOWN_S):
                    await self.known()
            try:
                return self.holder(presented)
            except Unavailable:
                if self.next_fetch is None:
                    raise
            async with asyncio.timeout(KNOWN_S):
                while True:
                    await self.next_fetch()
                    with suppress(Unavailable):
                        return self.holder(presented)
        return self.holder(presented)

    def _looked_up(self, presented: str, now_ms: int) -> tuple[KnownCredential, int]:
        """Remembers the result of `_look_up`, because checking a signature takes as long as several requests."""
        if len(presented) > AUTHORIZATION_CHARS_MAX and not is_certificate(presented):
            raise Unauthenticated(
                f"authorization has {len(presented)} characters; the limit is {AUTHORIZATION_CHARS_MAX}"
            )
        reason, kind, until_ms = self._refused.get(presented, ("", Unauthenticated, 0))
        if now_ms < until_ms:
            raise kind(reason)
        try:
            entry = self._look_up(presented, now_ms)
        except (Unauthenticated, Unavailable) as error:
            if len(self._refused) >= REFUSED_MAX:
                self._refused.clear()
            self._refused[presented] = (error.message, type(error), now_ms + REFUSED_MS)
            raise
        if len(self._known) >= KNOWN_MAX:
            self._known.clear()
        self._known[presented] = entry
        return entry

    def _look_up(self, presented: str, now_ms: int) -> tuple[KnownCredential, int]:
        if is_certificate(presented):
            wall_ms = self._clock.wall_ms()
            identity = identity_of(presented, wall_ms)
            if not identity:
                return self.anonymous, 0
            bound = self._by_identity.get(identity)
            if bound is None:
                return self.anonymous.for_unbound(identity), 0
            return self._named(bound), now_ms + subject_of(presented).end_ms - wall_ms
        scheme, _, token = presented.partition(" ")
        token = token.strip()
        if scheme.lower() != "bearer" or not token:
            raise Unauthenticated(_BAD_HEADER)
        digest = digest_of(token)
        if digest in self._by_digest:
            name, until_ms = self._by_digest[digest]
            return self._named(name), until_ms
        if digest in self._own:
            return self._own[digest]
        if token.count(".") != 2:
            raise Unauthenticated("the token is not known: it may have been revoked")
        if self.verify is None:
            raise Unauthenticated("this process accepts no signed tokens: see the setting token_keys_file")
        name, ends_s = self.verify(token)
        if name not in self._by_name or name == ANONYMOUS:
            raise Unauthenticated("the signed token names a credential that does not exist")
        if self._by_name[name].tokens:
            raise Unauthenticated("the signed token names a credential that was not created with --signed")
        return self._named(name), now_ms + max(1, int(ends_s * 1000) - self._clock.wall_ms())

    def _named(self, name: str) -> KnownCredential:
        if name not in self._holders:
            self._holders[name] = _holder(self._by_name[name], self.granted_to_anonymous)
        return self._holders[name]


def authorization_of(metadata: Metadata | None) -> str | None:
    """The `authorization` header of a call, or else its verified certificate, which comes last; None without both."""
    for name, value in metadata or ():
        if name in (HEADER, CERTIFICATE_KEY):
            return value.decode("latin-1") if isinstance(value, bytes) else value
    return None


PRESENTED: Final[ContextVar[str | None]] = ContextVar("presented", default=None)
"""The `authorization_of` the call that the current handler serves, also in tasks that it starts."""


def digest_of(token: str) -> str:
    """The digest under which a token is stored."""
    return sha256(token.encode()).hexdigest()


def digest_in(presented: str) -> str:
    """The digest of the token in an `authorization` header."""
    return digest_of(presented[:AUTHORIZATION_CHARS_MAX].partition(" ")[2].strip())


def granted_to_anonymous(state: pb.AccessState) -> KnownCredential:
    """The permissions that an operator has granted to `anonymous`, which every credential has as well."""
    grants = (grant for known in state.credentials if known.name == ANONYMOUS for grant in known.grants)
    return _holder(pb.Credential(name=ANONYMOUS, grants=[grant for grant in grants if not grant.implicit]))


def _holder(credential: pb.Credential, anonymous: KnownCredential | None = None) -> KnownCredential:
    scopes = {pb.ALL_TABLES: ALL_TABLES, pb.CLUSTER: CLUSTER}
    permissions = {}
    limits = {}
    for grant in credential.grants:
        scope = scopes.get(grant.scope, grant.table)
        permissions[scope] = int(grant.right)
        limits[scope] = GrantLimits(grant.rate, grant.bytes, grant.keys)
    return KnownCredential(credential.name, permissions, limits, anonymous=anonymous)
