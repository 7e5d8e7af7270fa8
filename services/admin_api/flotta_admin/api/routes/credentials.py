"""/admin/credentials: manages credentials and their permissions."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Path, Request

from flotta_admin.api.guard import CALLER
from flotta_admin.api.routes import COORDINATOR, REFUSALS
from flotta_admin.context import Context
from flotta_admin.models import credentials as models
from flotta_admin.models.cluster import Decisions
from flotta_admin.operations.credential_commands import CredentialCommands

NamePath = Annotated[
    str, Path(max_length=128, description="The credential's name; `anonymous` for clients without a token.")
]


def router(context: Context) -> APIRouter:
    routes = APIRouter(prefix="/admin/credentials", tags=["credentials"], responses=COORDINATOR)
    orders = CredentialCommands(context.coordinators)

    @routes.get("")
    async def list_credentials() -> list[models.Credential]:
        """List all credentials and their permissions. `anonymous` is listed once its permissions have been changed."""
        return (await orders.known()).all()

    @routes.get("/log", summary="Audit Log")
    async def read_log() -> Decisions:
        """Get the audit log: the last 1,000 credential changes and their authors, oldest first."""
        return await orders.log()

    @routes.post("", responses=REFUSALS)
    async def create_credential(body: models.CreateCredentialRequest, request: Request) -> models.NewToken:
        """Create a credential with no permissions. Its token is returned only in this response."""
        return await orders.create(body, _by(request))

    @routes.post("/{name}/grants", responses=REFUSALS, summary="Set Permission")
    async def grant(name: NamePath, body: models.GrantRequest, request: Request) -> models.CredentialChanged:
        """Set a credential's permission on one table, on all tables that have no grant of their own, or on the
        cluster. Revoking a table that is granted to `anonymous` is refused."""
        return await orders.grant(name, body, _by(request))

    @routes.post("/{name}/token", responses=REFUSALS, summary="Rotate Token")
    async def rotate(name: NamePath, body: models.RotateRequest, request: Request) -> models.NewToken:
        """Rotate a credential's token. The new token is returned only in this response. Old tokens stay valid for at
        most `keep_ms`."""
        return await orders.rotate(name, body, _by(request))

    @routes.post("/{name}/bind", responses=REFUSALS, summary="Bind Certificate")
    async def bind(name: NamePath, body: models.BindRequest, request: Request) -> models.CredentialChanged:
        """Give a credential to clients that send no token, and whose certificates have this identity."""
        return await orders.bind(name, body, _by(request))

    @routes.post("/{name}/unbind", responses=REFUSALS, summary="Unbind Certificate")
    async def unbind(name: NamePath, body: models.BindRequest, request: Request) -> models.CredentialChanged:
        """Take a credential away from certificates with this identity, also on open connections."""
        return await orders.unbind(name, body, _by(request))

    @routes.delete("/{name}", responses=REFUSALS)
    async def drop_credential(name: NamePath, request: Request) -> models.CredentialChanged:
        """Drop a credential and invalidate its tokens and certificates. `anonymous` cannot be dropped."""
        return await orders.drop(name, _by(request))

    return routes


def _by(request: Request) -> str:
    return str(request.scope.get(CALLER, ""))
