"""/admin/credentials: who may do what."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Path, Request

from flotta_admin.api.guard import CALLER
from flotta_admin.api.routes import BAD_REQUEST, CONFLICT, COORDINATOR, UNKNOWN, Responses
from flotta_admin.context import Context
from flotta_admin.models import credentials as models
from flotta_admin.models.cluster import Decisions
from flotta_admin.operations.credential_commands import CredentialOrders

CHANGES: Responses = {**BAD_REQUEST, **UNKNOWN, **CONFLICT}
NamePath = Annotated[
    str, Path(max_length=128, description="The credential's name; `anonymous` for programs without a token.")
]


def router(context: Context) -> APIRouter:
    routes = APIRouter(prefix="/admin/credentials", tags=["credentials"], responses=COORDINATOR)
    orders = CredentialOrders(context.coordinators)

    @routes.get("")
    async def list_credentials() -> list[models.Credential]:
        """All credentials with their rights. `anonymous` is listed once its rights were changed."""
        return (await orders.known()).all()

    @routes.get("/log")
    async def read_log() -> Decisions:
        """The last thousand changes of credentials, oldest first, with who made them."""
        return await orders.log()

    @routes.post("", responses=CHANGES)
    async def create_credential(body: models.CreateCredentialRequest, request: Request) -> models.NewToken:
        """Create a credential without any right. Its token is shown only in this answer."""
        return await orders.create(body, _by(request))

    @routes.post("/{name}/grants", responses=CHANGES)
    async def grant(name: NamePath, body: models.GrantRequest, request: Request) -> models.CredentialChanged:
        """Set the right of a credential for one table, for all tables for which it has no grant of its own, or for the
        cluster."""
        return await orders.grant(name, body, _by(request))

    @routes.post("/{name}/token", responses=CHANGES)
    async def rotate(name: NamePath, body: models.RotateRequest, request: Request) -> models.NewToken:
        """Give a credential a new token, which is shown only in this answer. Its old tokens stay valid for at most
        `keep_ms`."""
        return await orders.rotate(name, body, _by(request))

    @routes.delete("/{name}", responses=CHANGES)
    async def drop_credential(name: NamePath, request: Request) -> models.CredentialChanged:
        """Drop a credential; its tokens become invalid. Dropping `anonymous` opens all tables to everybody again."""
        return await orders.drop(name, _by(request))

    return routes


def _by(request: Request) -> str:
    return str(request.scope.get(CALLER, ""))
