"""/admin/console/codes: one-time codes that sign a key or token holder in to the console without typing the secret."""

from __future__ import annotations

from fastapi import APIRouter, Request
from pydantic import Field

from flotta_admin import console_paths
from flotta_admin.api.guard import CALLER
from flotta_admin.callers import THE_ADMIN_KEY
from flotta_admin.models.base import Answer
from flotta_admin.operations.sign_in_codes import SignInCodes


class ConsoleCode(Answer):
    """A one-time console sign-in code."""

    code: str = Field(description="The code. Each admin service accepts it once, for a minute.")
    path: str = Field(description="The sign-in URL, relative to this service's address.")


def router(codes: SignInCodes) -> APIRouter:
    routes = APIRouter(prefix="/admin/console", tags=["console"])

    @routes.post("/codes", summary="Create Sign-in Code")
    async def make_code(request: Request) -> ConsoleCode:
        """Create a one-time console sign-in code. It is valid for one minute and carries the caller's permissions."""
        has_key = request.scope.get(CALLER) == THE_ADMIN_KEY.name
        token = "" if has_key else request.headers.get("authorization", "").partition(" ")[2].strip()
        code = await codes.issue(token)
        return ConsoleCode(code=code, path=console_paths.sign_in_path(code))

    return routes
