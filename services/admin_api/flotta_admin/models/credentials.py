"""The JSON of credentials."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import Field, StrictBool, StrictInt, StrictStr, model_validator

from flotta_admin.models.base import Answer, Request

KEEP_MS_MAX = 30 * 24 * 3_600_000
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
    """A right of a credential."""

    scope: Scope
    table: str = Field(description="The table's name if the scope is `table`, otherwise empty.")
    right: Right = Field(description="none, read, write or admin; each right includes those before it.")
    rate: int = Field(description="Requests a second at each gateway; 0: no limit.")
    bytes: int = Field(description="Bytes of keys and values that it may write a second at each gateway; 0: no limit.")
    keys: int = Field(description="Keys that it may name or find a second at each gateway; 0: no limit.")


class Credential(Answer):
    """A credential: the identity of a program or a person."""

    name: str = Field(description="Its name.")
    tokens: int = Field(description="Number of valid tokens; more than one while old ones stay valid.")
    created_ms: int = Field(description="When it was created, in ms since the epoch.")
    grants: list[Grant] = Field(description="All its rights.")


class CreateCredentialRequest(Request):
    """Creates a credential."""

    name: StrictStr = Field(description="1 to 128 letters, digits, or any of . _ - @ | : +")
    signed: StrictBool = Field(
        default=False, description="Create no token: signed tokens (JWT) name this credential as `sub`."
    )


class GrantRequest(Request):
    """Sets a right, or takes it away."""

    scope: Scope = "table"
    table: StrictStr = Field(default="", description="The table's name; only for the scope `table`.")
    right: Right = Field(
        description="none takes the right away, on a table also the one that the credential has on all tables."
    )
    rate: PerSecond = Field(default=0, description="Requests a second at each gateway; 0: no limit.")
    bytes: PerSecond = Field(default=0, description="Bytes written a second at each gateway; 0: no limit.")
    keys: PerSecond = Field(default=0, description="Keys a second at each gateway; 0: no limit.")

    @model_validator(mode="after")
    def _table_is_named(self) -> Self:
        if (self.scope == "table") != bool(self.table):
            raise ValueError("table: name a table if the scope is 'table', and leave it out for the other scopes")
        return self


class RotateRequest(Request):
    """Asks for a new token."""

    keep_ms: Annotated[StrictInt, Field(ge=0, le=KEEP_MS_MAX)] = Field(
        default=0, description="How long the old tokens stay valid at most, in ms, up to 30 days."
    )


class NewToken(Answer):
    """A new token. It is shown only in this answer."""

    name: str = Field(description="The credential's name.")
    token: str = Field(description="The token that programs send; empty if the order said `signed`.")
    message: str = Field(description="The outcome, in a sentence.")


class CredentialChanged(Answer):
    """The outcome of a change."""

    name: str = Field(description="Its name.")
    message: str = Field(description="The outcome, in a sentence.")
