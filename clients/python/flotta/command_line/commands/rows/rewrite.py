"""`flotta rewrite`: passes a table's rows through a Python function."""

from __future__ import annotations

import json
import os
import pkgutil
import sys
import zlib
from collections.abc import Callable
from typing import Annotated, Any

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.text_format import count

from flotta._core.plain_text import printable
from flotta.bulk.progress import ProgressLine
from flotta.command_line.argument_checks import positive_limit
from flotta.command_line.commands.rows.key_commands import client_of
from flotta.command_line.commands.rows.keys import Gateway, Json, Table, Timeout
from flotta.command_line.commands.rows.scan import Prefix
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import Exit, explained, fail, find, gateway_hint, key_range, token_bytes, token_text
from flotta.rewrite_progress import RewriteProgress

BAR_WIDTH = 20
CHECKSUM_BYTES = 4
_INCOMPLETE = "the rewrite is incomplete; run it again"


def rewrite(
    name: Annotated[str, Argument(metavar="MODULE:FUNCTION", help="Takes a value, and returns the new one.")],
    prefix: Prefix = None,
    raw: Annotated[bool, Option("--raw", help="Pass each value as bytes, instead of a dict.")] = False,
    dry_run: Annotated[bool, Option("--dry-run", help="Count the changes, and write nothing.")] = False,
    rate: Annotated[
        int | None, Option("--rate", metavar="N", callback=positive_limit, help="Maximum rows per second.")
    ] = None,
    resume: Annotated[str | None, Option("--resume", metavar="TOKEN", help="Continue an interrupted run.")] = None,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "60s",
    json_: Json = False,
) -> None:
    """Pass every row through a Python function.

    The function takes a row's JSON object as a dict, and returns it. It must leave a converted row as it is. Your
    application can keep writing: no write is lost, and rows keep their expiry times. Rows that fail are listed on
    standard error and stay as they are; the exit code is then 6. --timeout applies to each request.

    Examples:
        flotta rewrite fixes:add_plan --table users --dry-run
        flotta rewrite fixes:add_plan --table users --rate 5000
    """
    keys = key_range(prefix)
    tokens = _ResumeTokens(name, table, prefix)
    if resume is not None:
        keys["start"] = tokens.key_in(resume)
    where = find(gateway=gateway)
    function = _import_function(name)
    kind: Any = bytes if raw else dict
    with client_of(where, timeout) as client, explained(gateway_hint(where), _INCOMPLETE, in_parts=True):
        rows = client.table(table, kind)
        display = _Display(rows.count(**keys, everything=resume is not None), dry_run, tokens)
        try:
            result = rows.rewrite(
                function,
                **keys,
                dry_run=dry_run,
                rate=rate,
                on_progress=display.show_progress,
                on_error=display.show_failure,
            )
        except KeyboardInterrupt:
            display.show_resume_flag()
            fail("interrupted", Exit.UNKNOWN, _INCOMPLETE)
        except Exception:
            display.show_resume_flag()
            raise
    display.show_result(result, json_)
    if result.failed:
        fail(f"{count(result.failed, 'row')} failed", Exit.FAILED, "fix them or the function, and run it again")


def _import_function(name: str) -> Callable[[Any], Any]:
    hint = "pass a name such as shop.migrations:add_plan, of a module that is installed or in this directory"
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        function: object = pkgutil.resolve_name(name)
    except Exception as error:
        fail(f"cannot import {name}: {type(error).__name__}: {error}", Exit.USAGE, hint)
    if not callable(function):
        fail(f"{name} is not a function", Exit.USAGE, hint)
    return function


class _ResumeTokens:
    """A token is a key with a checksum of the run. Any other start would skip rows that this run has not rewritten."""

    def __init__(self, function: str, table: str, prefix: str | None) -> None:
        self._run = json.dumps([function, table, prefix]).encode()

    def of(self, key: bytes) -> str:
        return token_text(self._checksum(key) + key)

    def key_in(self, text: str) -> bytes:
        token = token_bytes(text, "--resume")
        key = token[CHECKSUM_BYTES:]
        if token[:CHECKSUM_BYTES] != self._checksum(key):
            problem = "--resume is not a token of a rewrite with this function, table and prefix"
            fail(problem, Exit.USAGE, "use the token that the interrupted run printed, or omit --resume")
        return key

    def _checksum(self, key: bytes) -> bytes:
        return zlib.crc32(self._run + key).to_bytes(CHECKSUM_BYTES)


class _Display:
    """Prints the progress and the result of `flotta rewrite`."""

    def __init__(self, total_rows: int, dry_run: bool, tokens: _ResumeTokens) -> None:
        self._total_rows = total_rows  # an estimate, since the table keeps changing
        self._dry_run = dry_run
        self._tokens = tokens
        self._line = ProgressLine(sys.stderr)
        self._resume_flag = ""

    def show_progress(self, progress: RewriteProgress) -> None:
        # A run that resumed after a failed row, or after a dry run, would report success without those rows.
        if progress.next_key and not progress.failed and not self._dry_run:
            self._resume_flag = f"--resume={self._tokens.of(progress.next_key)}"
        share = progress.scanned / max(self._total_rows, progress.scanned, 1)
        bar = "#" * int(share * BAR_WIDTH)
        text = f"[{bar:{BAR_WIDTH}}] {share:.0%} {self._describe(progress)}"
        self._line.update(text if sys.stderr.isatty() else f"{text} {self._resume_flag}")

    def show_failure(self, key: bytes, error: Exception) -> None:
        self._line.end()
        text = printable(f"row {key!r}: {type(error).__name__}: {error}").replace("\n", " ")
        print(f"flotta: {text}", file=sys.stderr)

    def show_resume_flag(self) -> None:
        self._line.end()
        if self._resume_flag:
            print(f"flotta: to skip the rows that are done, add {self._resume_flag}", file=sys.stderr)

    def show_result(self, result: RewriteProgress, json_: bool) -> None:
        self._line.end()
        counts = {"scanned": result.scanned, "changed": result.changed, "failed": result.failed}
        print(json.dumps(counts) if json_ else self._describe(result))

    def _describe(self, progress: RewriteProgress) -> str:
        verb = "would change" if self._dry_run else "changed"
        return f"{count(progress.scanned, 'row')}, {progress.changed} {verb}, {progress.failed} failed"
