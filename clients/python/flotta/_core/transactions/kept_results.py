"""The result of a `transact` call with a request id, as the cluster keeps it for retries: a Python literal."""

from __future__ import annotations

from ast import literal_eval
from typing import Any

from flotta_cluster.requests.txn_checks import KEYED_ANSWER_BYTES_MAX

from flotta.errors import AlreadyExistsError, InvalidArgumentError

NO_RESULT = b"-"  # the function committed before it returned
_NO_LITERAL = (ValueError, TypeError, SyntaxError, MemoryError, RecursionError)  # as `literal_eval` documents them


class AlreadyCommitted(AlreadyExistsError):
    """Ends a run of the function when an earlier call with the same request id has committed."""

    kept_result = NO_RESULT


def encode_result(result: object) -> bytes:
    try:
        data = repr(result).encode()
        if len(data) <= KEYED_ANSWER_BYTES_MAX and (literal_eval(data.decode()) == result) is True:
            return data
    except _NO_LITERAL as error:
        raise _refusal(result) from error
    raise _refusal(result)


def decode_result(data: bytes) -> Any:
    try:
        return literal_eval(data.decode())
    except _NO_LITERAL:
        text = "a transaction with this request_id has already committed, and its result was not kept"
        raise AlreadyExistsError(text) from None


def _refusal(result: object) -> InvalidArgumentError:
    return InvalidArgumentError(
        f"nothing was written: the function's result, of type {type(result).__name__}, cannot be kept for retries with "
        "this request_id. Return None, a bool, int, float, str or bytes, or tuples, lists, sets and dicts of these, "
        f"whose repr has at most {KEYED_ANSWER_BYTES_MAX} bytes"
    )
