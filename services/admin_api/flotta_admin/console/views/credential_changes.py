"""Pages for changing credentials. Each previews its effect. A new token is shown only briefly, in one session."""

from __future__ import annotations

from typing import Any, Final, TypeVar
from urllib.parse import quote

from fastapi import APIRouter
from flotta_cluster.errors import InvalidArgument, NotFound, ServiceError, Timeout
from flotta_cluster.text_format import duration
from pydantic import BaseModel, ValidationError
from starlette.responses import Response

from flotta_admin.console import permission_effects
from flotta_admin.console.key_display import link
from flotta_admin.console.views.access import find
from flotta_admin.console.visits import ConsoleContext, MayAdminister, Visit, form_of
from flotta_admin.models import credentials as models
from flotta_admin.operations.credential_commands import CredentialCommands

M = TypeVar("M", bound=BaseModel)

TOKEN_SHOWN_MINUTES: Final = 10


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    orders = CredentialCommands(parts.context.coordinators)

    @routes.get("/create-credential")
    async def ask_create(visit: MayAdminister) -> Response:
        return _creation(visit, "")

    @routes.post("/create-credential")
    async def create(visit: MayAdminister) -> Response:
        given = await form_of(visit.request)
        name = given.get("name", "").strip()
        signed = given.get("signed") == "yes"
        try:
            made = await orders.create(models.CreateCredentialRequest(name=name, signed=signed), visit.viewer.name)
        except Timeout as error:
            text = f"{name} may or may not have been created: {error.message}."
            return _creation(
                visit, f"{text} If it is listed on the Access page, rotate its token.", name, signed=signed
            )
        except ServiceError as error:
            return _creation(visit, error.message, name, signed=signed)
        return _token(visit, made)

    @routes.get("/rotate-token")
    async def ask_rotate(visit: MayAdminister, name: str = "", keep_ms: str = "0") -> Response:
        known = await orders.known()
        credential = find(known, name)
        known.check_rotation(name)
        kept = _parse_form(models.RotateRequest, keep_ms=_number("keep_ms", keep_ms)).keep_ms
        old = f"Its old {'token' if credential.tokens == 1 else 'tokens'}"
        effects = [f"{name} will get a new token, which is shown for {TOKEN_SHOWN_MINUTES} minutes."]
        if credential.tokens:
            fate = f"stay valid for another {duration(kept)}" if kept else "stop working within a second"
            effects.append(f"{old} will {fate}. Update your applications before then.")
        return visit.confirm(
            title=f"Rotate the token of {name}",
            effects=effects,
            button="Rotate token",
            back=_page(name),
            fields={"name": name, "keep_ms": str(kept)},
        )

    @routes.post("/rotate-token")
    async def rotate(visit: MayAdminister) -> Response:
        given = await form_of(visit.request)
        order = _parse_form(models.RotateRequest, keep_ms=_number("keep_ms", given.get("keep_ms", "0")))
        name = given.get("name", "")
        try:
            made = await orders.rotate(name, order, visit.viewer.name)
        except Timeout as error:
            text = (
                f"The token of {name} may or may not have been rotated, and a new one cannot be shown: {error.message}."
            )
            raise Timeout(f"{text} The old tokens may no longer be valid. Rotate the token again.") from error
        return _token(visit, made)

    @routes.get("/new-token")
    async def new_token(visit: MayAdminister, sealed: str = "") -> Response:
        text = parts.sessions.open_token(visit.request, sealed, TOKEN_SHOWN_MINUTES * 60)
        if text is None:
            raise NotFound("This token is no longer shown. If you did not copy it, rotate it on the Access page.")
        return visit.show("token.html", made=models.NewToken.model_validate_json(text), minutes=TOKEN_SHOWN_MINUTES)

    @routes.get("/set-right")
    async def ask_grant(visit: MayAdminister) -> Response:
        given = dict(visit.request.query_params)
        name = given.get("name", "")
        order = _grant(given)
        known = await orders.known()
        find(known, name)
        if order.scope == "table" and order.table not in known.tables.values():
            raise InvalidArgument(f"Table {order.table!r:.150} not found. Go back and correct the name.")
        known.check_revocation(name, order)
        return visit.confirm(
            title=permission_effects.title_of(name, order),
            effects=permission_effects.of_grant(name, order, known.all(), known.granted_to_all(order).name.lower()),
            button="Revoke permission" if order.right == "none" else "Set permission",
            back=_page(name),
            fields={"name": name, **{field: str(value) for field, value in order.model_dump().items()}},
        )

    @routes.post("/set-right")
    async def grant(visit: MayAdminister) -> Response:
        given = await form_of(visit.request)
        done = await orders.grant(given.get("name", ""), _grant(given), visit.viewer.name)
        return visit.redirect(_page(done.name), f"{done.message}.")

    @routes.get("/drop-credential")
    async def ask_drop(visit: MayAdminister, name: str = "") -> Response:
        return await _dropping(visit, name, "")

    @routes.post("/drop-credential")
    async def drop(visit: MayAdminister) -> Response:
        given = await form_of(visit.request)
        name = given.get("name", "")
        if given.get("typed", "").strip() != name:
            return await _dropping(visit, name, f"Type {name} to confirm. Nothing was changed.")
        done = await orders.drop(name, visit.viewer.name)
        return visit.redirect("access", f"{done.message}.")

    async def _dropping(visit: Visit, name: str, problem: str) -> Response:
        return visit.confirm(
            title=f"Drop {name}",
            effects=permission_effects.of_drop(find(await orders.known(), name)),
            button="Drop credential",
            back=_page(name),
            fields={"name": name},
            name=name,
            problem=problem,
        )

    def _creation(visit: Visit, problem: str, name: str = "", *, signed: bool = False) -> Response:
        return visit.show_form("create_credential.html", problem, name=name, signed=signed)

    def _token(visit: Visit, made: models.NewToken) -> Response:
        """No admin service stores the token, so the link has it, encrypted. Any of them can then show it."""
        sealed = parts.sessions.seal_token(visit.request, made.model_dump_json())
        return visit.redirect(link("new-token", sealed=sealed))


def _page(name: str) -> str:
    return f"credential?name={quote(name, safe='')}"


def _grant(given: dict[str, str]) -> models.GrantRequest:
    numbers = {field: _number(field, given.get(field, "")) for field, _ in permission_effects.LIMITS}
    scope = given.get("scope", "table")
    table = given.get("table", "").strip()
    if scope == "table" and not table:
        raise InvalidArgument("Enter a table name, or choose all tables or the cluster.")
    if scope != "table" and table:
        raise InvalidArgument("Choose the scope “one table”, or clear the table name.")
    return _parse_form(models.GrantRequest, scope=scope, table=table, right=given.get("right"), **numbers)


def _parse_form(model: type[M], **fields: Any) -> M:
    """Build a request from form fields. InvalidArgument names the first wrong one."""
    try:
        return model(**fields)
    except ValidationError as error:
        first = error.errors()[0]
        raise InvalidArgument(f"{'.'.join(map(str, first['loc'])) or 'form'}: {first['msg']}") from error


def _number(field: str, text: str) -> int:
    try:
        return int(text.strip() or "0")
    except ValueError as error:
        raise InvalidArgument(f"{field}: {text!r:.50} is not a whole number") from error
