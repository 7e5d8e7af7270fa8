"""The errors of an embedded database cross process boundaries."""

from __future__ import annotations

import pickle

import pytest
from flotta_embedded import errors


class SoldOut(errors.CommandError):
    def __init__(self, *, item: str) -> None:
        super().__init__("SOLD_OUT", item)


SAMPLES = {
    "CommandError": errors.CommandError("POOR", "ann lacks 5", {"lacks": 5}),
    "Compacted": errors.Compacted(7, "too old"),
    "OutcomeUnknown": errors.OutcomeUnknown("id-1", "no answer"),
    "a program's subclass": SoldOut(item="tea"),
}


@pytest.mark.parametrize("name", sorted({*errors.__all__, *SAMPLES}))
def test_an_error_survives_pickling(name: str) -> None:
    error = SAMPLES.get(name) or getattr(errors, name)("what happened")
    error.add_note("a note")
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), copy.args, vars(copy)) == (type(error), str(error), error.args, vars(error))
