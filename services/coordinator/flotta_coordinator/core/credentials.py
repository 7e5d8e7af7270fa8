"""Credentials and their permissions, as the coordinators replicate them. Tokens are stored only as digests.

Grants name tables by id, and ids are never used again. So no credential gets permissions on a new table because of a
dropped one with its name. But a credential that had fewer permissions on the dropped table than on others gets no more
on the new one, as long as `former` has this limit. Only tables that replace others, and restored ones, take over grants
(`table_grants.py`). A credential's grant for all tables counts only for those tables for which it has no other grant. A
client with a valid token may also do what an operator has granted to `anonymous`.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER, Right

from flotta_coordinator.core.codec import later


@dataclass(frozen=True, slots=True)
class Token:
    """A token of a credential: its digest, and until when it is valid."""

    digest: str  # SHA-256, in hexadecimal
    until_ms: int = 0  # group time; 0: valid until it is dropped


@dataclass(frozen=True, slots=True)
class Grant:
    """A credential's permission and rate limits for one scope."""

    scope: str  # the id of a table, ALL_TABLES or CLUSTER
    right: int  # a `Right`
    rate: int = 0  # requests a second at each gateway; 0: no limit
    bytes: int = 0  # of keys and values written a second at each gateway; 0: no limit
    keys: int = 0  # that requests name or scans find, a second at each gateway; 0: no limit
    # Nobody granted this. On a table, it only limits the grant for all tables, and is lowered with that.
    derived: bool = later(False)


@dataclass(frozen=True, slots=True)
class SavedLimit:
    """The permission on a restored table of a credential that its backup names, and that did not exist here."""

    credential: str
    right: int  # a `Right`; the most that a grant for all tables gives


@dataclass(frozen=True, slots=True)
class Credential:
    """A credential, with its tokens and grants."""

    name: str
    created_ms: int = 0
    tokens: tuple[Token, ...] = ()
    grants: tuple[Grant, ...] = ()  # in the order of their scopes
    former: tuple[Grant, ...] = ()  # by name: the newest dropped tables where it had fewer permissions than elsewhere
    certificates: tuple[str, ...] = later(())  # the identities that are bound to it, sorted

    def permission_on(self, scope: str) -> int:
        """The credential's own right on a table, on `ALL_TABLES` or on `CLUSTER`."""
        by_scope = {grant.scope: grant.right for grant in self.grants}
        return by_scope.get(scope, 0 if scope == CLUSTER else by_scope.get(ALL_TABLES, 0))

    def has_token(self, digest: str, now_ms: int) -> bool:
        """Whether the token with this digest is one of its own, and has not expired."""
        return any(token.digest == digest and not 0 < token.until_ms <= now_ms for token in self.tokens)

    def grant_for(self, scope: str) -> Grant | None:
        return next((grant for grant in self.grants if grant.scope == scope), None)

    def is_implicit(self, grant: Grant) -> bool:
        """Whether one of its grants stems from the initial permissions of `anonymous`, rather than from an operator."""
        if not grant.derived:
            return False
        origin = grant if grant.scope == CLUSTER else self.grant_for(ALL_TABLES)
        return origin is not None and origin.derived

    def granted_on(self, scope: str) -> int:
        """Like `permission_on`, but without implicit permissions."""
        grant = self.grant_for(scope)
        if grant is None and scope != CLUSTER:
            grant = self.grant_for(ALL_TABLES)
        return Right.NONE if grant is None or self.is_implicit(grant) else grant.right


OPEN: Final = Credential(ANONYMOUS, grants=(Grant(ALL_TABLES, Right.ADMIN), Grant(CLUSTER, Right.READ)))
"""The initial permissions of clients without a token. Everybody had these before credentials existed."""

IMPLICITLY_OPEN: Final = replace(OPEN, grants=tuple(replace(grant, derived=True) for grant in OPEN.grants))
"""The same, marked so that storing them along with another change does not grant them."""


def is_closed(anonymous: Credential, table_id: str) -> bool:
    """Must storage nodes refuse requests for this table that no process has checked for credentials?"""
    return anonymous.permission_on(table_id) < Right.WRITE
