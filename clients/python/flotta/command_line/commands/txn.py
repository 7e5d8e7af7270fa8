"""`flotta txn`: carries out a transaction from a file."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Annotated, Any

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_proto.flotta import txn_pb2 as pb
from typer import Argument

from flotta._core.arguments import table as table_name
from flotta._core.plain_text import on_a_line, shown
from flotta._core.request_ids import WriteIds
from flotta._sync.transactions import commit
from flotta.bulk.fields import BadInput
from flotta.bulk.text_lines import encoding_of
from flotta.command_line.commands.keys import Gateway, Json, Table, Timeout
from flotta.command_line.gateway_calls import gateway_calls
from flotta.command_line.support import Exit, as_json, fail
from flotta.command_line.txn_files import in_words_of_the_file, txn_of
from flotta.errors import InvalidArgumentError, PreconditionFailedError

BYTES_MAX = 128 << 20  # enough for 17 MiB of values with every byte written as \u0000
FILE_HINT = 'write for example {"if": [{"key": "a", "exists": false}], "then": [{"put": "a", "value": "1"}]}'
UNKNOWN_HINT = "all of it may have been done, or nothing: read a key that it writes before you repeat it"
CONDITION_HINT = "nothing was done; change what the message names"


def txn(
    source: Annotated[Path, Argument(metavar="FILE", help="A JSON object; - is standard input.")],
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "5s",
    json_: Json = False,
) -> None:
    """Read and change several keys of one shard atomically, if the conditions in the file hold.

    The JSON object has conditions under "if", and steps under "then" and "else". Exit code 3: a condition did not hold,
    and the steps under "else" were carried out.
    """
    try:
        transaction = txn_of(_text_of(source))
    except BadInput as error:
        fail(f"{source}: {error}", Exit.USAGE, FILE_HINT)
    with gateway_calls(gateway, timeout, UNKNOWN_HINT, CONDITION_HINT, WriteIds()) as calls:
        try:
            done = commit(calls.of_table(table_name(table)), transaction, calls.attempts(None))
        except (InvalidArgumentError, PreconditionFailedError) as error:  # not Exit.CONDITION: that is for `else`
            raise InvalidArgumentError(in_words_of_the_file(str(error))) from error
    steps = transaction.success if done.succeeded else transaction.failure
    results = [_facts(step, result) for step, result in zip(steps, done.results, strict=True)]
    if json_:
        print(json.dumps({"succeeded": done.succeeded, "version": done.version, "results": results}))
    else:
        for step, result in zip(steps, done.results, strict=True):
            _tell(step, result)
        if done.version:
            print(f"version {done.version}")
    if not done.succeeded:
        outcome = "the steps under else were done" if steps else "nothing was done"
        fail(f"a condition did not hold; {outcome}", Exit.CONDITION)


def _text_of(source: Path) -> str:
    try:
        if str(source) == "-":
            data = sys.stdin.buffer.read(BYTES_MAX + 1)
        else:
            with source.open("rb") as file:
                data = file.read(BYTES_MAX + 1)
    except OSError as error:
        raise BadInput(f"it cannot be read: {error.strerror}") from error
    if len(data) > BYTES_MAX:
        raise BadInput(f"it has more than {BYTES_MAX} bytes, the limit")
    encoding = encoding_of(data[:4])
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        name = encoding.removesuffix("-sig").upper()
        raise BadInput(f"the bytes from {error.start} on are not {name}: save the file as UTF-8") from error


def _facts(step: pb.Step, result: pb.StepResult) -> dict[str, Any]:
    kind = step.WhichOneof("step")
    if kind == "get":
        rows = [as_json("key", row.key) | as_json("value", row.value) | {"version": row.version} for row in result.rows]
        return {"rows": rows, "more": result.more}
    if kind == "add":
        return {"number": result.number}
    return {} if kind == "put" else {"count": result.count}


def _tell(step: pb.Step, result: pb.StepResult) -> None:
    """Print the results of a step; rows look as in `flotta scan`."""
    kind = step.WhichOneof("step")
    if kind == "get":
        for row in result.rows:
            print(f"{on_a_line(row.key)}\t{on_a_line(row.value)}")
        if result.more:
            print(f"flotta: there are more rows than these from {shown(step.get.key)} on", file=sys.stderr)
    elif kind == "add":
        print(f"{on_a_line(step.add.key)}\t{result.number}")
