"""Permissions of credentials, and the scopes that they apply to."""

from __future__ import annotations

import enum
import re
from typing import Final

ANONYMOUS: Final = "anonymous"
"""The credential of callers that send no token."""
ALL_TABLES: Final = "*"
"""Scope of a grant that covers all tables without a grant of their own, and creating tables."""
CLUSTER: Final = "cluster"
IDENTITY_CHARS_MAX: Final = 512
COMMON_NAME_IDENTITY: Final = re.compile(r"CN=[^\x00-\x1f\x7f]+")
URI_IDENTITY: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:[!-~]+")
"""The two forms of a client certificate's identity. No text has both."""


class Right(enum.IntEnum):
    """A level of permission. Each includes the ones before it. The numbers are those of `flotta.access.v1.Right`."""

    NONE = 0
    READ = 1
    WRITE = 2
    ADMIN = 3  # table: change its options, drop it; cluster: use the admin API
