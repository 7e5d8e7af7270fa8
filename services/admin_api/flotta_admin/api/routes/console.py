"""/admin/console/codes: lets whoever has the admin key, or a token, open the console without typing it in a browser."""

from __future__ import annotations

from fastapi import APIRouter, Request

from flotta_admin import console_paths
from flotta_admin.api.guard import CALLER
from flotta_admin.callers import THE_ADMIN_KEY
from flotta_admin.models.console import ConsoleCode
from flotta_admin.operations.sign_in_codes import SignInCodes


def router(codes: SignInCodes) -> APIRouter:
    routes = APIRouter(prefix="/admin/console", tags=["console"])

    @routes.post("/codes")
    async def make_code(request: Request) -> ConsoleCode:
        """Make a code with which one person can sign in to the console within a minute, with the caller's rights."""
        has_key = request.scope.get(CALLER) == THE_ADMIN_KEY.name
        token = "" if has_key else request.headers.get("authorization", "").partition(" ")[2].strip()
        code = await codes.issue(token)
        return ConsoleCode(code=code, path=console_paths.sign_in_path(code))

    return routes
