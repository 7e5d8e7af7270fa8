"""The limits of a transaction in a shard's log, and the reasons for which its steps fail. Pure.

They define what a logged command does, so they never change.
"""

from __future__ import annotations

import enum
from typing import Final

RANGE_ROWS_MAX: Final = 10_000  # rows of ranges that a transaction may read
PASSED_MAX: Final = 50_000  # rows that it had changed before it read a range, summed over all ranges
READ_BYTES_MAX: Final = 64 << 20  # size of all rows that it reads
REWRITTEN_BYTES_MAX: Final = 16 << 20  # size of the values that it writes again with a new expiry time
GET_BYTES: Final = 1 << 20  # size of a range, if the step has no `bytes_max`
ANSWER_BYTES_MAX: Final = 5 << 20  # size of an answer; the answers of many entries lie in memory together
KEPT_ANSWER_BYTES_MAX: Final = 1 << 20  # the same with a request id, because the answer is kept for retries


class StepFailure(enum.IntEnum):
    """Why a transaction cannot be done on the present rows."""

    NO_NUMBER = 1
    TOO_GREAT = 2
    TOO_MUCH_READ = 3
    ANSWER_TOO_LARGE = 4
    DUPLICATE = 5  # these four are followed by the name of an index, not by a key
    UNINDEXABLE = 6
    QUEUE_ROW = 7
    INVALID_ROW = 8  # like UNINDEXABLE, but also with the field and the key
    OUT_OF_BOUNDS = 9  # followed by the counter, the sum and the bound, each in digits and with a space, and the key
    ELSEWHERE = 10  # of a decide; followed by the `Status` with which another shard has refused an add
    EXPIRY_PASSED = 20


INDEX_FAILURES: Final = (StepFailure.DUPLICATE, StepFailure.UNINDEXABLE, StepFailure.QUEUE_ROW, StepFailure.INVALID_ROW)
