"""Builds the console on first use, because importing its packages would slow down startup."""

from __future__ import annotations

import asyncio
from importlib import import_module

from flotta_runtime.web.server import AsgiApp, Receive, Scope, Send

from flotta_admin.callers import Callers
from flotta_admin.cluster.answer_cache import AnswerCache
from flotta_admin.context import Context
from flotta_admin.operations.seals import Seals
from flotta_admin.operations.sign_in_codes import SignInCodes
from flotta_admin.operations.sign_outs import SignOuts


class ConsoleOnDemand:
    """Builds the console when it is first requested. Call `close()` at the end."""

    def __init__(self, context: Context, callers: Callers, seals: Seals, codes: SignInCodes) -> None:
        self._answers = AnswerCache(context.clock)
        self._sign_outs = SignOuts(context.coordinators, context.clock)
        self._parts = context, callers, seals, codes, self._answers, self._sign_outs
        self._made: AsgiApp | None = None
        self._making = asyncio.Lock()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._made is None:
            async with self._making:
                if self._made is None:
                    module = await asyncio.to_thread(import_module, "flotta_admin.console.app")
                    self._made = module.make_console(*self._parts)
        await self._made(scope, receive, send)

    async def close(self) -> None:
        await self._answers.close()
        await self._sign_outs.close()
