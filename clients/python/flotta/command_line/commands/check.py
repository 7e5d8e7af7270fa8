"""`flotta check`: checks a running cluster, or the directory of a backup."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Annotated, Any

import click
from flotta_runtime.process.program import how_to_install

from flotta._core.plain_text import printable
from flotta.command_line.commands.operations import Admin, KeyFile, Service
from flotta.command_line.commands.rows.keys import Json, Timeout
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import Exit, duration_ms, fail
from flotta.command_line.tables import coloured, console, joined, table
from flotta.command_line.trial_restore import try_restore

_GOOD = {"AGREE": "green", "BUSY": "yellow"}


def check(
    directory: Annotated[
        str | None,
        Argument(
            metavar="[DIRECTORY]",
            help="A local backup or archive, or an archive at s3://bucket/folder. Default: the cluster.",
        ),
    ] = None,
    restore: Annotated[
        bool,
        Option("--restore", help="Test-restore every table (a sample of large ones) and compare the rows."),
    ] = False,
    admin: Admin = None,
    key_file: KeyFile = None,
    timeout: Timeout = "10m",
    json_: Json = False,
) -> None:
    """Verify a backup, an archive or the live cluster.

    Without DIRECTORY, checks that all nodes are ALIVE, that the shard map is consistent, and that the replicas of each
    shard match. A shard marked BUSY received too many writes to be compared; this does not affect the exit code.

    With DIRECTORY, checks a backup or archive for corruption. Add --restore to test that it can be restored, using a
    temporary cluster that runs on this machine for a few seconds.

    Exits with code 1 if it finds a problem.

    Examples:
        flotta check
        flotta check /var/backups/flotta/monday --restore
    """
    if restore:
        if directory is None:
            fail("--restore needs a backup", Exit.USAGE, "specify its directory")
        if "://" in directory:
            fail("--restore needs a local directory", Exit.USAGE, "omit it to check an archive in S3")
        _end(*try_restore(Path(directory), duration_ms(timeout, "--timeout"), prints_json=json_), json_)
    if directory is not None:
        _end(*_backup(directory, json_))
    service = Service(admin, key_file, timeout)
    answer = service.ask("get", "check")
    if json_:
        print(json.dumps(answer, indent=2))
    else:
        names = [shard["table"] for shard in answer["shards"]]
        several = ["table"] if set(names) - {"default"} else []
        shown = table("shard", *several, "state", "replicas", "keys", "applied", "what")
        for shard, of_table in zip(answer["shards"], names, strict=True):
            state = shard["state"]
            replicas = shard["replicas"]
            healthy = [replica for replica in replicas if not replica["wrong"]]
            where = ", ".join(replica["node_id"] for replica in replicas)
            keys = ", ".join(dict.fromkeys(str(replica["keys"]) for replica in healthy))
            applied = ", ".join(dict.fromkeys(str(replica["applied_index"]) for replica in healthy))
            name = coloured(state, _GOOD.get(state, ""))
            shown.add_row(
                shard["shard_id"], *([of_table] if several else []), name, where, keys, applied, shard["text"]
            )
        console().print(shown)
    _end(answer["problems"], f"map version {answer['map_version']}: nothing is wrong", json_)


def _backup(directory: str, json_: bool) -> tuple[list[str], str, bool]:
    """Check the files of a backup, and print their state. Returns the arguments of `_end`."""
    try:
        from flotta_backup.stores.store import StoreFailed
        from flotta_backup.verify_archive import StoredArchive, stored
        from flotta_cluster.errors import InvalidArgument, NotFound, ServiceError
    except ImportError as reason:
        fail(f"a backup cannot be read here: {reason}", Exit.USAGE, how_to_install("server"))
    try:
        backup = stored(directory)
        looked_through = list(backup.look_through())
    except InvalidArgument as error:
        fail(error.message, Exit.USAGE)
    except ServiceError as error:
        fail(
            error.info.without_field(error.message),
            Exit.NOT_FOUND,
            "use the directory path that `flotta backup` printed"
            if isinstance(error, NotFound)
            else "a complete backup has a manifest; use another backup",
        )
    except StoreFailed as error:
        fail(str(error.strerror), Exit.UNAVAILABLE, "run the check again once the store is available")
    except OSError as error:
        fail(f"{directory} cannot be read: {error.strerror}", Exit.UNAVAILABLE, "this says nothing about the backup")
    problems: list[str] = []
    files: list[dict[str, Any]] = []
    shown = table("file", "rows", "bytes", "state")
    for file in looked_through:
        files.append({"file": file.name, "rows": file.rows, "wrong": file.wrong or None})
        is_so = coloured(file.wrong) if file.wrong else coloured("intact", "green")
        rows = str(file.rows) if file.rows_told is None else f"{file.rows}/{file.rows_told}"
        shown.add_row(file.name, rows, str(file.file_bytes), is_so)
        if file.wrong:
            problems.append(f"{file.name}: {file.wrong}")
    extra = [name for name in backup.foreign_files() if Path(name).name != ".DS_Store"]  # macOS' Finder creates these
    problems += [f"{name} does not belong to the backup" for name in extra]
    problems += backup.missing() if isinstance(backup, StoredArchive) else []
    good = f"{backup.what}: nothing is wrong"
    if json_:
        print(json.dumps({"files": files, "problems": problems}, indent=2))
    else:
        console().print(shown)
    return problems, good, json_


def _end(problems: list[str], good: str, json_: bool) -> None:
    if not json_:
        for problem in problems:
            console().print(joined(coloured("problem"), f": {problem}"), soft_wrap=True)
        if not problems:
            print(printable(good))
    raise click.exceptions.Exit(Exit.NOT_FOUND if problems else Exit.OK)
