"""Editing, creating and deleting keys.

Invariants:
- A change names the version that was read. If another one is stored by then, the page shows both, and nothing is done.
- After any problem, and after a change of its format, the form has what was typed.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields, replace
from typing import Final, Self

from fastapi import APIRouter
from flotta.models import Entry
from flotta_cluster.errors import InvalidArgument, PayloadTooLarge, ServiceError, VersionMismatch
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_runtime import library_errors
from starlette.datastructures import UploadFile
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from flotta_admin.console import forms, key_bytes
from flotta_admin.console.key_display import (
    HEX,
    HEX_BYTES,
    TEXT,
    TEXT_BYTES,
    ShownValue,
    bytes_in,
    exact_size,
    link,
    needs_token,
    queue_of,
    sentence,
    show_bytes,
    view_of,
)
from flotta_admin.console.sessions import Viewer
from flotta_admin.console.visits import ConsoleContext, SignedIn, SignInNeeded, Visit, form_of, require_sign_in

FILE: Final = "file"
TYPED_BYTES_MAX: Final = 1 << 20
VERSIONS: Final = 1 << 64
YEAR_10000_MS: Final = 253_402_300_800_000  # no page can show it
LINES: Final = (4, 30)  # the least and the most that a text field shows
QUEUE_ROW: Final = (
    "This key is part of queue {}. Changing or deleting it can lose a job: one without its body dies. Use the Queues "
    "page to redrive or purge jobs."
)
CHOOSE_AGAIN: Final = "Choose your file again to save it."
SIGNED_OUT: Final = (
    "Nothing was saved because you are no longer signed in: {} Sign in from another tab, then save again here."
)


@dataclass(frozen=True, slots=True)
class Typed:
    """The content of the form that edits a key.

    `version` 0: the key is new. `written`: how the value is typed, TEXT, HEX or FILE. `carried`: with FILE, the format
    of a value that was typed before, and is saved unless a file is chosen.
    """

    version: str = "0"
    expires: str = "0"  # when the version that was read expires, in ms
    written: str = TEXT
    carried: str = ""
    value: str = ""
    key: str = ""
    key_written: str = TEXT
    life: str = forms.NEVER
    number: str = ""
    unit: str = "hours"

    @property
    def value_format(self) -> str:
        """TEXT or HEX; empty if the form has no field for the value."""
        return self.carried if self.written == FILE else self.written

    @classmethod
    def of(cls, given: Mapping[str, object]) -> Self:
        names = {field.name for field in fields(cls)}
        return cls(**{name: value for name, value in given.items() if name in names and isinstance(value, str)})


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    client = parts.context.keys
    clock = parts.context.clock

    def form(
        request: Request,
        viewer: Viewer | None,
        table: str,
        key: bytes,
        typed: Typed,
        *,
        notes: tuple[str, ...] = (),
        problem: str = "",
        status: int = 200,
        stored: Entry | None = None,
    ) -> Response:
        """The form. `stored`: the version that another client saved in the meantime."""
        named = {"key": key} if key else {}
        action = link("edit-key", table=table, **named)
        content = {
            "action": action,
            "value_format": typed.value_format,
            "queue_note": QUEUE_ROW.format(queue) if (queue := queue_of(key)) else "",
            "back": link("key", table=table, key=key) if key else link("keys", table=table),
            "all": link("keys", table=table),
            "stored": None if stored is None else _Stored.of(stored, typed.written),
            "lines": min(max(typed.value.count("\n") + 2, LINES[0]), LINES[1]),
            "shown": show_bytes(key),
            "name": key_bytes.name_of(key),
        }
        expires_ms = int(typed.expires) if _is_number(typed.expires, YEAR_10000_MS) else 0
        more = {
            "table": table,
            "expires_ms": expires_ms,
            "form": asdict(typed),
            "is_named": bool(key),
            "most": VALUE_BYTES_MAX,
        }
        return parts.pages.show(
            request, viewer, "edit_key.html", status, **content, **more, notes=notes, problem=problem
        )

    @routes.get("/edit-key")
    async def edit(visit: SignedIn, table: str, written: str = "") -> Response:
        key = bytes_in(visit.request, "key")
        row = None
        if key:
            try:
                row = await client.get(visit.viewer.token, table, key)
            except ServiceError:
                return visit.redirect(link("key", table=table, key=key))  # which says why
        if denial := await parts.write_denial(visit.viewer, table):
            raise denial
        if row is None:
            return form(
                visit.request, visit.viewer, table, key, Typed(written=written if written in (HEX, FILE) else TEXT)
            )
        typed, notes = _form_of(row, written)
        return form(visit.request, visit.viewer, table, key, typed, notes=notes)

    @routes.post("/edit-key")
    async def save(request: Request, table: str) -> Response:
        key = bytes_in(request, "key")
        try:
            viewer = (await require_sign_in(request)).viewer
        except SignInNeeded as error:
            if not _is_short(request):
                raise
            async with request.form(max_files=1, max_fields=20) as given:
                text = SIGNED_OUT.format(error.reason or "the session has expired.")
                return form(request, None, table, key, Typed.of(given), problem=text, status=401)
        try:
            async with request.form(max_files=1, max_fields=20, max_part_size=TYPED_BYTES_MAX) as given:
                typed = Typed.of(given)
                new_format = given.get("format")
                file = given.get("file")
                upload = await file.read() if isinstance(file, UploadFile) and file.filename else None
        except HTTPException as error:
            raise _too_large(error) from error
        if isinstance(new_format, str):
            return await change_format(request, viewer, table, key, typed, upload, new_format)
        value: bytes | None = None
        try:
            version = _number(typed.version)
            expires_ms = _number(typed.expires, YEAR_10000_MS)
            wanted = key or _typed_key(typed)
            edits_text = bool(version) and typed.value_format == TEXT and upload is None
            row = await client.get(viewer.token, table, wanted) if edits_text else None
            value = _value_of(typed, upload, row)
            if edits_text and (row is None or row.version != version):
                raise VersionMismatch("")
            ttl_ms = forms.ttl_of(typed.life, typed.number, typed.unit, expires_ms, clock.wall_ms())
            if typed.life == forms.KEEP and ttl_ms:
                await client.rewrite(viewer.token, table, wanted, value, version)
            elif value is None:
                await client.touch(viewer.token, table, wanted, ttl_ms, version)
            else:
                await client.put(viewer.token, table, wanted, value, ttl_ms, version)
        except VersionMismatch:
            return await conflict(request, viewer, table, wanted, typed, value, has_file=upload is not None)
        except ServiceError as error:
            text = sentence(error)
            if upload is not None:
                text += f" {CHOOSE_AGAIN}"
            if needs_token(viewer, error):
                text += " Enter a token on the Keys page in another tab, then save again here."
            return form(request, viewer, table, key, typed, problem=text, status=error.http_status)
        notice = f"{key_bytes.name_of(wanted)} was saved."
        return parts.pages.redirect(request, link("key", table=table, key=wanted), notice)

    async def change_format(
        request: Request, viewer: Viewer, table: str, key: bytes, typed: Typed, upload: bytes | None, wanted: str
    ) -> Response:
        """Show the same input in another format, and save nothing."""
        try:
            row = None if typed.version == "0" else await client.get(viewer.token, table, key or _typed_key(typed))
            typed, notes = _in_format(typed, upload, row, wanted)
        except ServiceError as error:
            return form(request, viewer, table, key, typed, problem=sentence(error), status=error.http_status)
        return form(request, viewer, table, key, typed, notes=notes)

    async def conflict(
        request: Request, viewer: Viewer, table: str, key: bytes, typed: Typed, value: bytes | None, *, has_file: bool
    ) -> Response:
        """Show what is stored now beside what was typed, unless it is the same."""
        try:
            row = await client.get(viewer.token, table, key)
        except ServiceError as error:
            text = (
                "This key was changed in the meantime, so nothing was saved. Save again to compare both values. "
                f"{sentence(error)}"
            )
            return form(request, viewer, table, key, typed, problem=text, status=error.http_status)
        if row is not None and row.value == value and typed.life == (forms.KEEP if row.expire_time_ms else forms.NEVER):
            return parts.pages.redirect(request, link("key", table=table, key=key), "This value is already stored.")
        if row is not None and row.expire_time_ms and (typed.life, typed.expires) == (forms.NEVER, "0"):
            typed = replace(typed, life=forms.KEEP)  # the viewer has not seen this TTL, so has not chosen to remove it
        if row is None:
            text = "This key was deleted or expired after you opened it. Saving will create it again."
            typed = replace(typed, version="0", expires="0")
        else:
            what = (
                "This key was changed while you were editing it" if typed.version != "0" else "This key already exists"
            )
            text = f"{what}. Your changes were not saved. Compare the two values and choose one."
            typed = replace(typed, version=str(row.version), expires=str(row.expire_time_ms))
        if typed.life == forms.KEEP and typed.expires == "0":
            typed = replace(typed, life=forms.NEVER)
        if has_file:
            text += f" {CHOOSE_AGAIN}"
        return form(request, viewer, table, key, typed, problem=text, status=409, stored=row)

    @routes.get("/delete-key")
    async def ask(visit: SignedIn, table: str) -> Response:
        return await confirm(visit, table, bytes_in(visit.request, "key"))

    @routes.post("/delete-key")
    async def delete(visit: SignedIn, table: str) -> Response:
        key = bytes_in(visit.request, "key")
        given = await form_of(visit.request)
        version = _number(given.get("version", ""))
        if (queue := queue_of(key)) and not forms.same_text(given.get("typed", ""), queue):
            return await confirm(visit, table, key, "The name does not match. Nothing was deleted.")
        try:
            await client.delete(visit.viewer.token, table, key, version)
        except VersionMismatch:
            text = "This key was changed after you opened this page. Nothing was deleted. Review the key first."
            return await confirm(visit, table, key, text)
        return visit.redirect(link("keys", table=table), f"{key_bytes.name_of(key)} was deleted.")

    async def confirm(visit: Visit, table: str, key: bytes, problem: str = "") -> Response:
        name = key_bytes.name_of(key)
        back = link("key", table=table, key=key)
        row = await client.get(visit.viewer.token, table, key)
        if row is None:
            return visit.redirect(link("keys", table=table), f"{name} no longer exists.")
        if denial := await parts.write_denial(visit.viewer, table):
            raise denial
        queue = queue_of(key)
        return visit.confirm(
            title=f"Delete {name}?",
            effects=(
                f"The key and its value of {exact_size(row.value)} will be deleted from table {table}.",
                "They can be recovered only from a backup.",
                *([QUEUE_ROW.format(queue)] if queue else []),
            ),
            button="Delete",
            action=link("delete-key", table=table, key=key),
            back=back,
            fields={"version": str(row.version)},
            name=queue,
            problem=problem,
        )


@dataclass(frozen=True, slots=True)
class _Stored:
    """The version of a key that another client saved during an edit, as the page shows it."""

    size: str
    written_ms: int
    expires_ms: int
    view: ShownValue

    @classmethod
    def of(cls, row: Entry, written: str) -> Self:
        view = view_of(row.value, "" if written == FILE else written)
        return cls(exact_size(row.value), row.update_time_ms, row.expire_time_ms, view)


def _form_of(row: Entry, written: str) -> tuple[Typed, tuple[str, ...]]:
    """The form for a stored value as it is best edited, and why it is not edited as `written`."""
    life = forms.KEEP if row.expire_time_ms else forms.NEVER
    return _with_value(Typed(str(row.version), str(row.expire_time_ms), life=life), row.value, written)


def _with_value(typed: Typed, value: bytes, written: str) -> tuple[Typed, tuple[str, ...]]:
    """The form with this value as `written`, or else as it is best edited, and why. With FILE, it lacks the value."""
    text = key_bytes.as_text(value) if len(value) <= TEXT_BYTES else None
    notes: tuple[str, ...] = ()
    if written not in (TEXT, HEX, FILE) or (written == TEXT and text is None):
        if len(value) > TEXT_BYTES:
            notes = (
                f"Values larger than {TEXT_BYTES >> 10} KiB are edited as files: download the value, edit it "
                "and upload it.",
            )
        elif written == TEXT:
            notes = ("This value is not text.",)
        written = TEXT if text is not None else HEX
    if written == HEX and len(value) > HEX_BYTES:
        notes = notes or (f"Only values up to {HEX_BYTES >> 10} KiB can be edited in hex.",)
        written = FILE
    shown = ""
    if written == HEX:
        shown = key_bytes.to_hex(value)
    elif written != FILE:
        shown = text or ""
    return replace(typed, written=written, carried="", value=shown), notes


def _in_format(typed: Typed, upload: bytes | None, row: Entry | None, wanted: str) -> tuple[Typed, tuple[str, ...]]:
    """The form in another format, with exactly the same bytes, and why that is not possible. `row`: what is stored."""
    stored = b"" if row is None else row.value
    value = _value_of(typed, upload, row)
    if value is None:
        value = stored
    changed, notes = _with_value(typed, value, wanted)
    if changed.written == TEXT and _value_of(changed, None, row) != value:
        changed, _ = _with_value(typed, value, HEX)
        notes = ("A text field would change the line endings of this value.",)
    is_stored = value == stored and typed.version == str(0 if row is None else row.version)
    if changed.written != FILE or is_stored:
        return changed, notes
    if upload is not None:
        return typed, (*notes, CHOOSE_AGAIN)
    if wanted != FILE:
        return typed, notes
    return replace(typed, written=FILE, carried=typed.value_format), notes


def _typed_key(typed: Typed) -> bytes:
    key = key_bytes.from_hex(typed.key, "Key") if typed.key_written == HEX else typed.key.encode()
    if not key:
        raise InvalidArgument("Enter a key.")
    return key


def _value_of(typed: Typed, upload: bytes | None, row: Entry | None) -> bytes | None:
    """The new value; None: it stays as it is. `row`: what is stored now, if a text is edited."""
    if upload is not None:
        return upload
    if not typed.value_format:
        return None if typed.version != "0" else b""
    if typed.value_format == HEX:
        return key_bytes.from_hex(typed.value, "Value")
    old = key_bytes.as_text(row.value) if row is not None else None
    return key_bytes.with_line_ends_of(typed.value, old or "").encode()


def _is_number(typed: str, below: int) -> bool:
    return typed.isascii() and typed.isdigit() and len(typed) <= 20 and int(typed) < below


def _number(typed: str, below: int = VERSIONS) -> int:
    """A hidden field of a form."""
    if not _is_number(typed, below):
        raise InvalidArgument("The form data is invalid. Open the key again.")
    return int(typed)


def _is_short(request: Request) -> bool:
    """Whether the body says that it is small enough for an unauthenticated client."""
    length = request.headers.get("content-length", "")
    return length.isdigit() and int(length[:12]) <= TYPED_BYTES_MAX


def _too_large(error: HTTPException) -> ServiceError | HTTPException:
    if library_errors.is_large_form_field(str(error.detail)):
        return PayloadTooLarge(
            "The text is larger than 1 MiB, so it was not saved. Go back, copy it into a file, and upload "
            "that under File."
        )
    return error
