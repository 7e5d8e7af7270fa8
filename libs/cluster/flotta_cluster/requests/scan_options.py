"""The options of scans and queries that older releases would ignore, so they have their own methods. Pure."""

from __future__ import annotations

from typing import Final

SCAN_OPTIONS: Final = "AnyOf, offsets and limits of counts"  # completes "... runs a release without"
