"""Notices, and their kinds, which programs compare. A process sends a notice about itself with its heartbeats."""

from __future__ import annotations

from typing import Final

LOG_SYNCS_SLOW: Final = "log-syncs-slow"
DISK_NEARLY_FULL: Final = "disk-nearly-full"
DISK_SPACE_NEEDED: Final = "disk-space-needed"
DISK_FAILING: Final = "disk-failing"
ROWS_UNREADABLE: Final = "rows-unreadable"
CATCHING_UP: Final = "catching-up"
KEYS_BLOCKED: Final = "keys-blocked"
HISTORIES_DIFFER: Final = "histories-differ"
MAP_OUTDATED: Final = "map-outdated"
CERTIFICATE_ENDS: Final = "certificate-ends"
CERTIFICATE_REJECTED: Final = "certificate-rejected"
TOKEN_KEYS_REJECTED: Final = "token-keys-rejected"
MIRROR_TOKEN_REJECTED: Final = "mirror-token-rejected"
INTERNAL_TOKEN_REJECTED: Final = "internal-token-rejected"
ARCHIVE_FAILING: Final = "archive-failing"
MIRROR_OPEN: Final = "mirror-open"
MIRROR_STOPPED: Final = "mirror-stopped"
RESTART_BLOCKED: Final = "restart-blocked"
REJECTION_KINDS: Final = frozenset(
    {CERTIFICATE_REJECTED, TOKEN_KEYS_REJECTED, MIRROR_TOKEN_REJECTED, INTERNAL_TOKEN_REJECTED}
)
"""A process with such a notice would not work after a restart."""

REASON_CHARS_MAX: Final = 500  # leaves room for the advice within a notice's limit


def rejection_notices(kind: str, what: str, reason: str) -> dict[str, str]:
    """The notice about replaced files that a running process cannot use. Empty without a reason."""
    text = f"rejected its new {what}: {reason[:REASON_CHARS_MAX]}; the process cannot restart until you correct this"
    return {kind: text} if reason else {}
