"""The Access page: credentials, their permissions, and the change log."""

from __future__ import annotations

from typing import Final

from fastapi import APIRouter
from flotta_cluster.errors import NotFound
from flotta_cluster.permissions import ANONYMOUS
from starlette.responses import Response

from flotta_admin.console import permission_effects
from flotta_admin.console.visits import ConsoleContext, MayRead
from flotta_admin.models.credentials import Credential
from flotta_admin.operations.credential_commands import CredentialCommands, KnownCredentials

SHOWN_MAX: Final = 100
NEWEST_CHANGES: Final = 10
KEEP_TIMES: Final = {"0": "none", "3600000": "1 hour", "86400000": "1 day", "604800000": "7 days"}
"""How long the old tokens may count once there is a new one, by the time in ms."""


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    orders = CredentialCommands(parts.context.coordinators)

    @routes.get("/access")
    async def access(visit: MayRead, q: str = "", after: str = "") -> Response:
        known = await orders.known()
        log = (await orders.log()).decisions
        credentials, following = known.page(q, after, SHOWN_MAX)
        return visit.show(
            "access.html",
            open=_openness(known),
            found=credentials,
            following=following,
            changes=log[: -NEWEST_CHANGES - 1 : -1],
            q=q,
            words=permission_effects,
        )

    @routes.get("/access-log")
    async def access_log(visit: MayRead, q: str = "", before: int = 1 << 62) -> Response:
        log = (await orders.log()).decisions
        changes = [
            change for change in reversed(log) if change.number < before and (q in change.subject or q in change.reason)
        ]
        following = changes[SHOWN_MAX - 1].number if len(changes) > SHOWN_MAX else 0
        return visit.show("access_log.html", changes=changes[:SHOWN_MAX], following=following, q=q)

    @routes.get("/credential")
    async def credential(visit: MayRead, name: str = "", after: str = "") -> Response:
        known = await orders.known()
        log = (await orders.log()).decisions
        shown = find(known, name)
        grants = [grant for grant in shown.grants if grant.scope != "table"]
        on_tables = (grant for grant in shown.grants if grant.scope == "table" and grant.table > after)
        grants += sorted(on_tables, key=lambda grant: grant.table)
        return visit.show(
            "credential.html",
            found=shown,
            grants=grants[:SHOWN_MAX],
            following=grants[SHOWN_MAX - 1].table if len(grants) > SHOWN_MAX else "",
            tokens=known.token_lifetimes(name),
            is_anonymous=name == ANONYMOUS,
            open=_openness(known),
            changes=[change for change in log if change.subject == name][: -NEWEST_CHANGES - 1 : -1],
            keep_times=KEEP_TIMES,
            words=permission_effects,
        )


def _openness(known: KnownCredentials) -> permission_effects.Openness:
    return permission_effects.openness(known.find(ANONYMOUS), is_enforced=bool(known.state.credentials))


def find(known: KnownCredentials, name: str) -> Credential:
    """The credential with this name, or raise NotFound.

    `anonymous` always exists, with its initial permissions until they are changed.
    """
    credential = known.find(name)
    if credential is None and name == ANONYMOUS:
        return Credential(
            name=ANONYMOUS, tokens=0, created_ms=0, grants=permission_effects.DEFAULT_GRANTS, certificates=[]
        )
    if credential is None:
        raise NotFound(f"Credential {name!r:.150} not found. It may have been dropped.")
    return credential
