"""Reads and changes credentials. Tokens are generated here and shown once; the cluster keeps only their digests. Signed
tokens are issued elsewhere.
"""

from __future__ import annotations

import secrets
import shlex
from dataclasses import dataclass
from typing import Any, Final

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, Right
from flotta_cluster.tables.table_records import tables_of
from flotta_proto.flotta import access_pb2 as pb
from flotta_runtime.security.credentials import digest_of, granted_to_anonymous

from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.models import credentials as models
from flotta_admin.models.cluster import Decisions

SCOPES: Final = {"table": pb.TABLE, "tables": pb.ALL_TABLES, "cluster": pb.CLUSTER}


@dataclass(frozen=True, slots=True)
class KnownCredentials:
    """The cluster's credentials at one moment.

    There can be thousands, with a hundred thousand grants, so only those on a page are converted for display.
    """

    state: pb.AccessState
    tables: dict[str, str]  # the names of all tables, by id

    def all(self) -> list[models.Credential]:
        return [_shown(credential, self.tables) for credential in self.state.credentials]

    def find(self, name: str) -> models.Credential | None:
        return next(
            (_shown(credential, self.tables) for credential in self.state.credentials if credential.name == name), None
        )

    def page(self, q: str, after: str, limit: int) -> tuple[list[models.Credential], str]:
        """The first credentials with `q` in their names, and the `after` of the next page; empty: there is none."""
        wanted = [
            credential
            for credential in self.state.credentials
            if credential.name != ANONYMOUS and q in credential.name and credential.name > after
        ]
        following = wanted[limit - 1].name if len(wanted) > limit else ""
        return [_shown(credential, self.tables) for credential in wanted[:limit]], following

    def granted_to_all(self, order: models.GrantRequest) -> Right:
        """What every credential may do with the order's tables, because it was granted to `anonymous`."""
        ids = {name: table_id for table_id, name in self.tables.items()}
        scope = ALL_TABLES if order.scope == "tables" else ids.get(order.table)
        return Right.NONE if scope is None else Right(granted_to_anonymous(self.state).permission_on(scope))

    def check_revocation(self, name: str, order: models.GrantRequest) -> None:
        """Refuse a revocation that a grant to `anonymous` would defeat. The admin API ignores such grants, so a
        permission on the cluster can always be revoked."""
        if order.right != "none" or name == ANONYMOUS or self.find(name) is None:
            return
        if right := self.granted_to_all(order):
            scope = "--all-tables" if order.scope == "tables" else f"--table {shlex.quote(order.table)}"
            raise InvalidArgument(
                f"{name} would keep {right.name.lower()}, which is granted to {ANONYMOUS} and so to every client: "
                f"run `flotta credential revoke {ANONYMOUS} {scope}` first"
            )

    def revocation_caveat(self, name: str, order: models.GrantRequest) -> str:
        """What to append to the result of revoking all tables, which leaves the grants on single tables in force."""
        if order.scope != "tables":
            return ""
        for holder in (name, ANONYMOUS):
            credential = self.find(holder)
            grants = [] if credential is None else credential.grants
            if any(grant.scope == "table" and grant.right != "none" for grant in grants):
                return f", except those granted to {holder} by name: see `flotta credential list`"
        return ""

    def check_rotation(self, name: str) -> None:
        """Refuse to give a token to a credential for signed tokens, which would then be rejected."""
        credential = self.find(name)
        if credential is not None and name != ANONYMOUS and not credential.tokens:
            raise InvalidArgument(
                f"{name} is for signed tokens, and has no token to rotate: create another credential, without --signed"
            )

    def token_lifetimes(self, name: str) -> list[int]:
        """The remaining validity of each of a credential's tokens, in ms; 0 means no expiry."""
        return [
            token.left_ms
            for credential in self.state.credentials
            if credential.name == name
            for token in credential.tokens
        ]


class CredentialCommands:
    """Lists, creates, changes and drops credentials. Each `by` names the caller, for the log of changes."""

    def __init__(self, coordinators: CoordinatorClient) -> None:
        self._coordinators = coordinators

    async def known(self) -> KnownCredentials:
        return await self._with_tables(await self._coordinators.credentials())

    async def _newest(self) -> KnownCredentials:
        """Like `known`, with every acknowledged change."""
        return await self._with_tables((await self._coordinators.dated_credentials()).state)

    async def _with_tables(self, state: pb.AccessState) -> KnownCredentials:
        tables = tables_of(await self._coordinators.state(all_tables=True))
        return KnownCredentials(state, {table.table_id: table.name for table in tables})

    async def log(self) -> Decisions:
        return Decisions.model_validate(await self._coordinators.credential_log())

    async def create(self, order: models.CreateCredentialRequest, by: str) -> models.NewToken:
        token = "" if order.signed or order.token_sha256 else new_token()
        asked = pb.CreateRequest(name=order.name, digest=digest_of(token) if token else order.token_sha256, by=by)
        return models.NewToken(name=order.name, token=token, message=await self._change("Create", asked))

    async def grant(self, name: str, order: models.GrantRequest, by: str) -> models.CredentialChanged:
        caveat = ""
        if order.right == "none":
            known = await self._newest()
            known.check_revocation(name, order)
            caveat = known.revocation_caveat(name, order)
        asked = pb.Grant(
            scope=SCOPES[order.scope],
            table=order.table,
            right=pb.Right.Value(order.right.upper()),
            rate=order.rate,
            bytes=order.bytes,
            keys=order.keys,
        )
        message = await self._change("Grant", pb.GrantRequest(name=name, grant=asked, by=by))
        return models.CredentialChanged(name=name, message=message + caveat)

    async def rotate(self, name: str, order: models.RotateRequest, by: str) -> models.NewToken:
        (await self._newest()).check_rotation(name)
        token = new_token()
        asked = pb.RotateRequest(name=name, digest=digest_of(token), keep_ms=order.keep_ms, by=by)
        return models.NewToken(name=name, token=token, message=await self._change("Rotate", asked))

    async def bind(self, name: str, order: models.BindRequest, by: str) -> models.CredentialChanged:
        message = await self._change("Bind", pb.BindRequest(name=name, identity=order.identity, by=by))
        return models.CredentialChanged(name=name, message=message)

    async def unbind(self, name: str, order: models.BindRequest, by: str) -> models.CredentialChanged:
        message = await self._change("Unbind", pb.BindRequest(name=name, identity=order.identity, by=by))
        return models.CredentialChanged(name=name, message=message)

    async def drop(self, name: str, by: str) -> models.CredentialChanged:
        message = await self._change("Drop", pb.DropRequest(name=name, by=by))
        return models.CredentialChanged(name=name, message=message)

    async def _change(self, method: str, asked: Any) -> str:
        return (await self._coordinators.change_credential(method, asked)).message


def new_token() -> str:
    """A random secret. It begins with `flotta_`, which scanners for leaked secrets can look for."""
    return f"flotta_{secrets.token_urlsafe(32)}"


def _shown(credential: pb.Credential, tables: dict[str, str]) -> models.Credential:
    """The credential without grants for tables that were dropped."""
    scopes: dict[int, Any] = {number: name for name, number in SCOPES.items()}
    return models.Credential(
        name=credential.name,
        tokens=len(credential.tokens),
        created_ms=credential.created_ms,
        certificates=list(credential.certificates),
        grants=[
            models.Grant(
                scope=scopes[grant.scope],
                table=tables.get(grant.table, ""),
                right=pb.Right.Name(grant.right).lower(),  # type: ignore[arg-type]  # one of the four
                rate=grant.rate,
                bytes=grant.bytes,
                keys=grant.keys,
            )
            for grant in credential.grants
            if grant.scope != pb.TABLE or grant.table in tables
        ],
    )
