"""`flotta table undo`: reverts the changes between two restored copies of a table."""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Annotated

from flotta_cluster.hashing import has_tags
from flotta_cluster.tables.namespaces import is_of_namespace
from flotta_cluster.text_format import count, name_some
from flotta_proto.flotta import tables_pb2

from flotta._core.plain_text import printable, single_line
from flotta._sync import table_admin
from flotta._sync.tables import calls_of_table
from flotta.bulk.progress import ProgressLine
from flotta.bulk.undo_plan import WRITES, KeyRows, Verdict, ignored_prefixes, join, needs_creation_time, was_deleted
from flotta.bulk.undo_writes import UndoWriter
from flotta.bulk.undoing import RowResult, Undo
from flotta.command_line.commands.rows.key_commands import client_of
from flotta.command_line.commands.rows.keys import Gateway, Json, Timeout
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import Exit, as_json, explained, fail, find, gateway_hint, key_range, print_warning
from flotta.command_line.times import local_time

PROGRESS_KEYS = 1_000
_INCOMPLETE = "the undo is incomplete; run it again"
_RESTORE_COPIES = "restore two copies of the table with `flotta restore --table TABLE --as COPY --wait`"
_LEFT_ROWS = {
    Verdict.CHANGED_LATER: ("skipped", "it was changed after the time of --after"),
    Verdict.NEVER_CHANGED: ("skipped", "it is unchanged since the time of --before; are the copies swapped?"),
    Verdict.COPY_MODIFIED: ("skipped", "either --before was written to, or the row was created during its backup"),
    Verdict.CONFLICT: ("conflict", ""),
    Verdict.REFUSED: ("refused", ""),
}
"""The label of each row that could not be reverted, and the reason unless the cluster gives one."""


def undo(
    table: Annotated[str, Argument(metavar="TABLE", help="The live table.")],
    before: Annotated[str, Option("--before", metavar="COPY", help="Its restored copy from before the changes.")],
    after: Annotated[str, Option("--after", metavar="COPY", help="Its restored copy from after them.")],
    prefix: Annotated[
        str | None, Option("--prefix", "-p", metavar="KEY", help="Only keys with this prefix. Default: all keys.")
    ] = None,
    dry_run: Annotated[bool, Option("--dry-run", help="List the changes, and write nothing.")] = False,
    trust_copies: Annotated[
        bool, Option("--trust-copies", help="Accept copies that may be modified, or not from TABLE.")
    ] = False,
    only_deletions: Annotated[
        bool, Option("--only-deletions", help="Only bring back deleted rows; keep updates and new rows.")
    ] = False,
    gateway: Gateway = None,
    timeout: Timeout = "60s",
    json_: Json = False,
) -> None:
    """Revert the changes between two restored copies.

    Each row that differs between the copies gets its earlier value and expiry time back, or is deleted if it was new.
    That includes good writes between the two times. Your application can keep writing: a row that has changed since
    the second copy is skipped. Queues and locks are left alone.

    Reverted rows get their earlier `$created`, and a new `$updated`.

    Both copies must have been restored from TABLE, and --before from an earlier time than --after.

    Skipped rows and conflicts in unique indexes are listed; the exit code is then 3. If the command is interrupted,
    run it again. --timeout applies to each request.

    Examples:
        flotta table undo cart --before old --after bad --dry-run
        flotta table undo cart --before old --after bad -p web:
    """
    if len({table, before, after}) < 3:
        fail("TABLE, --before and --after must be three different tables", Exit.USAGE, _RESTORE_COPIES)
    if is_of_namespace(table):
        fail(f"{table} is a namespace, and locks are never reverted", Exit.USAGE, "pass a table of your application")
    where = find(gateway=gateway)
    with client_of(where, timeout) as client, explained(gateway_hint(where), _INCOMPLETE, in_parts=True):
        calls = calls_of_table(client)
        live, earlier, later = (table_admin.described(calls, name, None) for name in (table, before, after))
        _check_tables(live, earlier, later, trust_copies=trust_copies)
        display = _Display(dry_run, json_)
        before_ms = None if trust_copies else earlier.options.origin.saved_ms

        def compare() -> Iterator[KeyRows]:
            scans = [client.table(name).scan(**key_range(prefix)) for name in (before, after, table)]
            keys = display.with_progress(join(*scans))
            return filter(was_deleted, keys) if only_deletions else keys

        writer = UndoWriter(client, table)
        run = Undo(writer, ignored_prefixes(live.table_id), display.show_row)
        try:
            if not dry_run and not writer.keeps_times:
                _accept_new_times(live, compare())
            run.run(compare(), dry_run=dry_run, before_ms=before_ms)
        except BaseException as error:
            display.show_interruption()
            if isinstance(error, KeyboardInterrupt):
                fail("interrupted", Exit.UNKNOWN, _INCOMPLETE)
            raise
    display.show_summary()
    if dry_run and earlier.options.origin.saved_ms and later.options.origin.saved_ms:
        print(f"flotta: {_describe_times(earlier, later)}", file=sys.stderr)
    if prefix and not display.has_seen_copies:
        print_warning(f"no key in {before} or {after} has the prefix {prefix!r}; check --prefix")
    if dry_run and any(index.unique for index in live.options.indexes):
        print("flotta: a dry run cannot find conflicts in the table's unique indexes", file=sys.stderr)
    if display.left:
        hint = "check the listed rows, and repair them by hand; it is safe to run the command again"
        fail(f"{count(display.left, 'row')} cannot be reverted", Exit.CONDITION, hint)


def _check_tables(
    live: tables_pb2.Table, before: tables_pb2.Table, after: tables_pb2.Table, *, trust_copies: bool
) -> None:
    """A row that a copy lacks would count as inserted or deleted, so each must be complete."""
    for described in (live, before, after):
        if described.options.restoring:
            fail(f"{described.name} is still being restored", Exit.CONDITION, "wait for its restore, or resume it")
    for copy in (before, after):
        if copy.options.HasField("mirror") or has_tags(copy.table_id) != has_tags(live.table_id):
            fail(f"{copy.name} is not a restored copy of {live.name}", Exit.USAGE, _RESTORE_COPIES)
    for doubt in filter(None, (_origin_doubt(copy, live) for copy in (before, after))):
        if not trust_copies:
            hint = f"nothing was done; check the names. If you are sure that both hold {live.name}'s earlier rows"
            fail(doubt, Exit.USAGE, f"{hint}, add --trust-copies, and begin with --dry-run")
        print_warning(f"{doubt}; continuing because of --trust-copies")
    _check_order(before, after)


def _accept_new_times(live: tables_pb2.Table, keys: Iterable[KeyRows]) -> None:
    """For a cluster that cannot set creation times: refuse an undo that would reorder an index, or else warn."""
    ignored = ignored_prefixes(live.table_id)
    if not any(needs_creation_time(rows, ignored) for rows in keys):
        return
    text = "until the cluster's upgrade is finished, rows that come back get a new $created"
    names = [index.name for index in live.options.indexes if any(field.path == "$created" for field in index.fields)]
    if names:
        hint = "nothing was done; upgrade all servers, and run `flotta upgrade finish`"
        fail(f"{text}, which changes their order in the index {name_some(names)}", Exit.CONDITION, hint)
    print_warning(text)


def _check_order(before: tables_pb2.Table, after: tables_pb2.Table) -> None:
    before_ms = before.options.origin.saved_ms
    after_ms = after.options.origin.saved_ms
    if not before_ms or not after_ms or before_ms < after_ms:
        return
    if before_ms == after_ms:
        text = f"{before.name} and {after.name} are both as of {local_time(before_ms)}"
        fail(text, Exit.USAGE, "nothing was done; restore one copy from before the changes, and one from after them")
    times = _describe_times(before, after)
    fail(f"--before is newer than --after: {times}", Exit.USAGE, "nothing was done; swap --before and --after")


def _describe_times(before: tables_pb2.Table, after: tables_pb2.Table) -> str:
    before_time = local_time(before.options.origin.saved_ms)
    after_time = local_time(after.options.origin.saved_ms)
    return f"{before.name} is as of {before_time}, and {after.name} as of {after_time}"


def _origin_doubt(copy: tables_pb2.Table, live: tables_pb2.Table) -> str | None:
    """Why the copy may not be an earlier state of the live table. Table ids are never reused, unlike names."""
    origin = copy.options.origin
    if not copy.options.HasField("origin"):
        return (
            f"the source and time of {copy.name} are unknown: it was not restored, or only with --partial, or by an "
            "older release"
        )
    if not origin.table_id:
        return f"{copy.name} is a copy of {origin.name} in another cluster"
    if origin.table_id != live.table_id:
        return f"{copy.name} is a copy of {origin.name} ({origin.table_id}), not of {live.name} ({live.table_id})"
    return None


class _Display:
    """Prints the progress and the result of `flotta table undo`."""

    def __init__(self, dry_run: bool, json_: bool) -> None:
        self._dry_run = dry_run
        self._json = json_
        self._counts = Counter[Verdict]()
        self._line = ProgressLine(sys.stderr)
        self.has_seen_copies = False  # a row in either of them

    @property
    def left(self) -> int:
        return sum(self._counts[verdict] for verdict in _LEFT_ROWS)

    def with_progress(self, keys: Iterable[KeyRows]) -> Iterator[KeyRows]:
        for number, rows in enumerate(keys, 1):
            if rows.before is not None or rows.after is not None:
                self.has_seen_copies = True
            if number % PROGRESS_KEYS == 0:
                self._line.update(f"{number} keys compared; {self._describe()}")
            yield rows

    def show_row(self, result: RowResult) -> None:
        key, verdict, detail = result
        self._counts[verdict] += 1
        if verdict in _LEFT_ROWS:
            label, reason = _LEFT_ROWS[verdict]
            text = f"{label} {single_line(key)}: {printable(detail or reason)}"
        elif self._dry_run and verdict in WRITES:
            text = f"would {verdict} {single_line(key)}"
        else:
            return
        self._line.end()
        print(json.dumps(as_json("key", key) | {"verdict": verdict, "detail": detail or None}) if self._json else text)

    def show_interruption(self) -> None:
        self._line.end()
        if self._counts:
            print(f"flotta: so far, {self._describe()}", file=sys.stderr)

    def show_summary(self) -> None:
        self._line.end()
        counts = {verdict: self._counts[verdict] for verdict in Verdict}
        print(json.dumps({"dry_run": self._dry_run, "counts": counts}) if self._json else self._describe())

    def _describe(self) -> str:
        counts = self._counts
        reverted = count(sum(counts[verdict] for verdict in WRITES), "row")
        parts = [
            f"{reverted} would be reverted" if self._dry_run else f"{reverted} reverted",
            f"{counts[Verdict.ALREADY_REVERTED]} already reverted",
            f"{counts[Verdict.CHANGED_LATER] + counts[Verdict.NEVER_CHANGED] + counts[Verdict.COPY_MODIFIED]} skipped",
        ]
        if counts[Verdict.CONFLICT]:
            parts.append(count(counts[Verdict.CONFLICT], "unique conflict"))
        if counts[Verdict.REFUSED]:
            parts.append(f"{counts[Verdict.REFUSED]} refused")
        if counts[Verdict.IGNORED]:
            parts.append(f"{count(counts[Verdict.IGNORED], 'row')} of queues left alone")
        return ", ".join(parts)
