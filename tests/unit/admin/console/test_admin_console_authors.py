"""Console actions are attributed to the signed-in user."""

from __future__ import annotations

from typing import Any, cast

import httpx
from fastapi import FastAPI
from flotta_admin.callers import Callers
from flotta_admin.cluster.answer_cache import AnswerCache
from flotta_admin.console import sign_in
from flotta_admin.console.pages import Pages
from flotta_admin.console.sessions import Sessions
from flotta_admin.console.visits import ConsoleContext, MayAdminister, SignInNeeded
from flotta_admin.context import Context
from flotta_admin.operations.seals import Seals
from flotta_admin.operations.sign_in_codes import SignInCodes
from flotta_admin.operations.sign_outs import SignOuts
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.security.credentials import Credentials
from flotta_runtime.security.requested_by import REQUESTED_BY
from starlette.responses import Response


async def test_console_action_is_attributed_to_the_viewer(sign_outs: SignOuts) -> None:
    seals = Seals("key", "token", SYSTEM_CLOCK)
    sessions = Sessions(Callers("key", Credentials.unenforced(), SYSTEM_CLOCK), seals, sign_outs)
    console = FastAPI()
    console.state.parts = parts = ConsoleContext(
        cast("Context", None), Pages(seals, SYSTEM_CLOCK), sessions, AnswerCache(SYSTEM_CLOCK)
    )
    sign_in.add_routes(console.router, parts, cast("SignInCodes", None))
    console.add_exception_handler(SignInNeeded, lambda request, error: Response(status_code=401))

    @console.post("/do")
    async def do(visit: MayAdminister) -> dict[str, Any]:
        return {"viewer": visit.viewer.name, "by": REQUESTED_BY.get()}

    async with httpx.AsyncClient(transport=httpx.ASGITransport(console), base_url="http://console") as browser:
        assert (await browser.post("/do")).status_code == 401, "no user has signed in"
        assert (await browser.post("/sign-in", data={"secret": "key"})).status_code == 303
        assert (await browser.post("/do")).json() == {"viewer": "the admin key", "by": "the admin key"}
