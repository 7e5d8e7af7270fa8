"""The one place at which the pytest fixtures take over the connections of clients. Other programs load none of that.

A client may have been made, and have connected, before a test begins. So `AsyncConnections` asks at each call.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flotta._core.isolation import IsolatingFactory


def _inherit_factory() -> IsolatingFactory | None:
    """The factory of the test that has started this process, if any."""
    if not any(name.startswith("_FLOTTA_TEST_") for name in os.environ):
        return None
    from flotta._core.isolation import IsolatingFactory

    return IsolatingFactory.from_environment()


installed = _inherit_factory()
"""None: each client uses its own connections."""
