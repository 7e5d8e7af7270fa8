"""Random logs give the same results, rows and history with the applier, in any batches, as with the model."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_storage.command_registry import new_registry
from flotta_storage.core.writes import WriteKind
from flotta_storage.txns.txn_command import TxnKind

from tests.harness.storage.model.random_logs import INDEXES, RandomLog

SEEDS = 8
BATCHES = 60


def kinds_of(result: Any) -> Iterator[str]:
    if isinstance(result, list):
        for grant in result:
            yield from (f"grant {kind}" for kind in kinds_of(grant))
    elif isinstance(result, Verdict):
        yield Verdict.Kind.Name(result.kind) + " at a lock" * result.is_locked + " with an answer" * bool(result.answer)
    elif result is not None:
        yield f"{type(result.kind).__name__}.{result.kind.name}" + " again" * result.duplicate


@pytest.mark.parametrize("indexes", INDEXES)
def test_the_applier_does_what_the_model_does(indexes: str) -> None:
    bulk_wires = new_registry().bulk_wires
    wires = set[bytes]()
    kinds = set[str]()
    for seed in range(SEEDS):
        log = RandomLog(seed, indexes)
        for _ in range(BATCHES):
            for wire, result in log.add_batch():
                if wire in bulk_wires:
                    wires.add(wire)
                    kinds.update(kinds_of(result))
            log.pair.compare()

    assert wires == bulk_wires
    expected = {f"{type(kind).__name__}.{kind.name}" for kind in (*WriteKind, *TxnKind)}
    expected |= {"WriteKind.OK again", "TxnKind.DONE again", "grant TxnKind.DONE", "grant TxnKind.DONE again"}
    expected |= {"PREPARED", "COMMITTED", "CONFLICT", "CONFLICT with an answer", "STALE", "STALE at a lock"}
    assert expected - kinds == (set() if indexes in ("unique", "strict") else {"WriteKind.VIOLATION"})
