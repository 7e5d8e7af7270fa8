"""The JSON of credentials."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from flotta_cluster.cluster_limits import ROTATION_KEEP_MS_MAX
from pydantic import Field, StrictBool, StrictInt, StrictStr, model_validator

from flotta_admin.models.base import Answer, Request

Scope = Annotated[
    Literal["table", "tables", "cluster"],
    Field(
        description="table: one table; tables: all tables for which the credential has no grant of its own; cluster: "
        "the admin API, and some calls of Armada's and Primatomic's clients."
    ),
]
Right = Literal["none", "read", "write", "admin"]
PerSecond = Annotated[StrictInt, Field(ge=0, le=1 << 50)]


class Grant(Answer):
    """One permission of a credential."""

    scope: Scope
    table: str = Field(description="The table's name if the scope is `table`, otherwise empty.")
    right: Right = Field(description="none, read, write or admin; each level includes those before it.")
    rate: int = Field(description="Requests per second per gateway; 0 for no limit.")
    bytes: int = Field(description="Bytes of keys and values written per second per gateway; 0 for no limit.")
    keys: int = Field(description="Keys requested or found per second per gateway; 0 for no limit.")


class Credential(Answer):
    """A credential: the identity of an application or a person."""

    name: str = Field(description="Its name.")
    tokens: int = Field(description="Number of valid tokens; more than one while old ones stay valid.")
    created_ms: int = Field(description="When it was created, in ms since the epoch.")
    grants: list[Grant] = Field(description="Its permissions.")
    certificates: list[str] = Field(description="The identities of the client certificates that are bound to it.")


class CreateCredentialRequest(Request):
    """Creates a credential."""

    name: StrictStr = Field(description="1 to 128 letters, digits, or any of . _ - @ | : +")
    signed: StrictBool = Field(
        default=False, description="Create no token: signed tokens (JWT) name this credential as `sub`."
    )
    token_sha256: StrictStr = Field(
        default="",
        pattern="^([0-9a-f]{64})?$",
        description="Create no token, but accept the random one that has this SHA-256, in hexadecimal.",
    )

    @model_validator(mode="after")
    def _has_one_kind_of_token(self) -> Self:
        if self.signed and self.token_sha256:
            raise ValueError("token_sha256: not allowed with signed; omit one of them")
        return self


class GrantRequest(Request):
    """Grants or revokes a permission."""

    scope: Scope = "table"
    table: StrictStr = Field(default="", description="The table's name; only for the scope `table`.")
    right: Right = Field(
        description="none revokes the permission; on a table, it also overrides the credential's permission "
        "on all tables."
    )
    rate: PerSecond = Field(default=0, description="Requests per second per gateway; 0 for no limit.")
    bytes: PerSecond = Field(default=0, description="Bytes written per second per gateway; 0 for no limit.")
    keys: PerSecond = Field(default=0, description="Keys per second per gateway; 0 for no limit.")

    @model_validator(mode="after")
    def _table_is_named(self) -> Self:
        if (self.scope == "table") != bool(self.table):
            raise ValueError("table: required if the scope is 'table', and not allowed for other scopes")
        return self


class RotateRequest(Request):
    """A token rotation request."""

    keep_ms: Annotated[StrictInt, Field(ge=0, le=ROTATION_KEEP_MS_MAX)] = Field(
        default=0, description="How long the old tokens stay valid at most, in ms, up to 30 days."
    )


class BindRequest(Request):
    """Names client certificates."""

    identity: StrictStr = Field(description="Their URI name; for certificates without one, `CN=` and the common name.")


class NewToken(Answer):
    """A new token. It is returned only in this response."""

    name: str = Field(description="The credential's name.")
    token: str = Field(description="The token that clients send; empty if the request set `signed` or `token_sha256`.")
    message: str = Field(description="The outcome.")


class CredentialChanged(Answer):
    """The outcome of a change."""

    name: str = Field(description="Its name.")
    message: str = Field(description="The outcome.")
