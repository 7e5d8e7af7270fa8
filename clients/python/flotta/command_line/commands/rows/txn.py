"""`flotta txn`: runs a transaction from a file."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Annotated, Any

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.txn_checks import put_of, step_key
from flotta_proto.flotta import txn_pb2 as pb

from flotta._core import arguments
from flotta._core.plain_text import shown, single_line
from flotta._core.request_ids import WriteIds
from flotta._core.requests.retries import nothing_written
from flotta._core.transactions.queue_gaps import QueueGaps
from flotta._sync.calls import Calls
from flotta._sync.commits.value_conditions import commit
from flotta._sync.ranges.range_counts import may_hold_queues
from flotta._sync.scans import Pager
from flotta.bulk.fields import BadInput
from flotta.command_line.commands.rows.keys import Gateway, Json, Table, Timeout
from flotta.command_line.declarations import Argument
from flotta.command_line.gateway_calls import gateway_calls
from flotta.command_line.support import Exit, as_json, fail
from flotta.command_line.txn_files import read_txn_text, txn_of, with_file_field_names
from flotta.errors import InvalidArgumentError, PreconditionFailedError

FILE_HINT = 'for example: {"if": [{"key": "a", "exists": false}], "then": [{"put": "a", "value": "1"}]}'
UNKNOWN_HINT = "the transaction may or may not have committed: read a key that it writes before retrying"
CONDITION_HINT = "nothing was done; correct the problem above"
_ADDS = ("add", "bounded_add")


def txn(
    source: Annotated[Path, Argument(metavar="FILE", help="A JSON object; - is standard input.")],
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "5s",
    json_: Json = False,
) -> None:
    """Run an atomic transaction from a JSON file.

    The file is a JSON object with conditions under "if" and steps under "then" and "else". All keys must be in the same
    shard. If a condition is false, the "else" steps run and the exit code is 3.

    A condition has a "key" and one of "exists", "version" and "value". The steps are "get", "put", "delete", "add",
    "touch" and "persist". If the sum of an "add" is below its "min" or above its "max", nothing is written.

    The relations "greater" and "less" compare versions, and two values that are decimal numbers, as numbers. They
    compare other values byte by byte.

    Examples:
        flotta txn transfer.json --table accounts
        echo '{"then": [{"add": "hits"}]}' | flotta txn -
    """
    try:
        transaction = txn_of(_text_of(source))
    except BadInput as error:
        fail(f"{source}: {error}", Exit.USAGE, FILE_HINT)
    with gateway_calls(gateway, timeout, UNKNOWN_HINT, CONDITION_HINT, WriteIds()) as calls:
        try:
            done = _commit(calls.of_table(arguments.table_name(table)), transaction)
        except (InvalidArgumentError, PreconditionFailedError) as error:  # not Exit.CONDITION: that is for `else`
            raise InvalidArgumentError(with_file_field_names(str(error)), reason=error.reason) from error
    steps = transaction.success if done.succeeded else transaction.failure
    results = [_facts(step, result) for step, result in zip(steps, done.results, strict=True)]
    if json_:
        print(json.dumps({"succeeded": done.succeeded, "version": done.version, "results": results}))
    else:
        for step, result in zip(steps, done.results, strict=True):
            _print_result(step, result)
        if done.version:
            print(f"version {done.version}")
    if not done.succeeded:
        outcome = "the else steps were run" if steps else "nothing was done"
        fail(f"a condition did not hold; {outcome}", Exit.CONDITION)


def _commit(calls: Calls, transaction: pb.Txn) -> pb.CommitResponse:
    """Like a conditional commit of the SDK, it compares numbers as numbers, and spares the rows of queues."""
    attempts = calls.attempts(None)
    gaps = QueueGaps(transaction, is_typed=False)
    with nothing_written():
        has_gaps = gaps.is_needed() and may_hold_queues(Pager(calls, attempts=attempts))
    if not has_gaps:
        return commit(calls, None, transaction, attempts)
    response = commit(calls, None, gaps.txn(), attempts)
    return pb.CommitResponse(succeeded=response.succeeded, version=response.version, results=gaps.results(response))


def _text_of(source: Path) -> str:
    try:
        if str(source) == "-":
            return read_txn_text(sys.stdin.buffer)
        with source.open("rb") as file:
            return read_txn_text(file)
    except OSError as error:
        raise BadInput(f"it cannot be read: {error.strerror}") from error


def _facts(step: pb.Step, result: pb.StepResult) -> dict[str, Any]:
    kind = step.WhichOneof("step")
    if kind == "get":
        rows = [as_json("key", row.key) | as_json("value", row.value) | {"version": row.version} for row in result.rows]
        return {"rows": rows, "more": result.more}
    if kind in _ADDS:
        return {"number": result.number}
    return {} if put_of(step) is not None else {"count": result.count}


def _print_result(step: pb.Step, result: pb.StepResult) -> None:
    """Print the results of a step; rows look as in `flotta scan`."""
    kind = step.WhichOneof("step")
    if kind == "get":
        for row in result.rows:
            print(f"{single_line(row.key)}\t{single_line(row.value)}")
        if result.more:
            print(f"flotta: more rows match {shown(step.get.key)} than were printed", file=sys.stderr)
    elif kind in _ADDS:
        print(f"{single_line(step_key(step))}\t{result.number}")
