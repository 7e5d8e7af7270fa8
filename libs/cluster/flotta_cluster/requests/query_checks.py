"""The limits on the index queries of a transaction. `native/src/fast_path/step_checks.rs` checks them."""

from __future__ import annotations

from typing import Final

QUERIES_MAX: Final = 3_000  # ranges: enough for a page and a count with the largest AnyOf, and other queries
BOUNDS_BYTES_MAX: Final = 4 << 20  # of all ranges
QUERIED_ROWS_MAX: Final = 10_000  # in all queries of a transaction
EXTRACTED_ROWS_MAX: Final = 1_000  # in one Extract
EXTRACTED_BYTES_MAX: Final = 1 << 20  # no further row is added to a request or response of this size
