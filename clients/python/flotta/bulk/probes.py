"""Asks the cluster, with commits that write nothing, how `load` and `undo` can write to a table."""

from __future__ import annotations

from typing import Final

from flotta_cluster.error_info import ErrorReason
from flotta_proto.flotta.txn_pb2 import GetStep, PutUntilStep, RestoreStep, Step, Txn
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._core.batch_plan import Layout, layout_in
from flotta._core.messages import raise_unless_ok
from flotta._core.requests.retries import nothing_written
from flotta._sync.calls import Calls
from flotta._sync.commits.transactions import answer_to, commit

_KEY: Final = b"probe"
_TIME_STEPS: Final = Txn(
    failure=[
        Step(restore=RestoreStep(key=_KEY, create_time_ms=1)),
        Step(put_until=PutUntilStep(key=_KEY, expire_at_ms=1)),
    ]
)
"""The transaction has no compares, so its steps never run."""


def can_set_times(calls: Calls, timeout_ms: int | None = None) -> bool:
    """Whether a commit can set creation and expiry times. False until the upgrade from 0.10.0 is finished."""
    with nothing_written():
        status = answer_to(calls, _TIME_STEPS, calls.attempts(timeout_ms)).status
        is_unknown_step = status.code == Status.INVALID_ARGUMENT  # 0.10.0 has no code for that
        if is_unknown_step or status.info.reason == ErrorReason.UPGRADE_REQUIRED:
            return False
        raise_unless_ok(status)
    return True


def read_layout(calls: Calls, timeout_ms: int) -> Layout:
    txn = Txn(success=[Step(get=GetStep(key=_KEY, keys_only=True))])
    with nothing_written():
        return layout_in(commit(calls, txn, calls.attempts(timeout_ms))) or Layout()
