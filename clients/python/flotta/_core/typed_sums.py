"""Checks the increments of a conditional commit against the table's type. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from flotta_cluster.requests.txn_checks import put_of
from flotta_proto.flotta import txn_pb2 as pb

from flotta._core.transactions.counters import add_in, sum_of
from flotta._core.values import Values
from flotta.errors import InvalidArgumentError, PreconditionFailedError


def checked_counters(txn: pb.Txn, values: Values | None) -> list[bytes]:
    """The keys whose sums the type may refuse. The builder allows them only in the first branch."""
    if values is None or values.holds_any_sum:
        return []
    return [add.key for add in map(add_in, txn.success) if add is not None]


def refusal_of_sums(
    txn: pb.Txn, stored: Mapping[bytes, bytes | None], values: Values | None
) -> InvalidArgumentError | None:
    """The error to raise if the first branch runs on these rows, which include all `checked_counters`."""
    rows = {key: stored[key] for key in checked_counters(txn, values)}
    if values is None or not rows:
        return None
    for step in txn.success:
        if (put := put_of(step)) is not None:
            rows[put.key] = put.value
        elif step.HasField("delete"):
            rows |= {key: None for key in rows if _deletes(step.delete, key)}
        elif (add := add_in(step)) is not None:
            try:
                number = sum_of("", add, rows[add.key])
                rows[add.key] = b"%d" % number
                values.check_sum(add.key, number)
            except PreconditionFailedError:
                return None  # the shard refuses it
            except InvalidArgumentError as error:
                return error
    return None


def _deletes(step: pb.DeleteStep, key: bytes) -> bool:
    if not step.HasField("range_end"):
        return key == step.key
    return step.key <= key and (not step.range_end or key < step.range_end)
