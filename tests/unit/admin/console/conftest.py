"""Fixtures for consoles without a cluster."""

from __future__ import annotations

from collections.abc import AsyncIterator
from unittest import mock

import pytest
from flotta_admin.operations.sign_outs import SignOuts
from flotta_runtime.clock import SYSTEM_CLOCK


@pytest.fixture
async def sign_outs() -> AsyncIterator[SignOuts]:
    """Of the only admin service, so the coordinators add nothing to its record."""
    coordinators = mock.Mock(merge_ended_sessions=mock.AsyncMock(side_effect=lambda record: record))
    sign_outs = SignOuts(coordinators, SYSTEM_CLOCK)
    yield sign_outs
    await sign_outs.close()
