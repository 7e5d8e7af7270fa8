"""The limits of docs/reference/limits.md that need no cluster hold at their stated sizes."""

import pytest

from tests.campaigns.limits.input_sizes import CHECKS
from tests.campaigns.limits.limits_page import numbers_in, stated_limits

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("item", CHECKS)
def test_input_at_its_limit_is_accepted_and_more_is_refused(item):
    CHECKS[item](*numbers_in(stated_limits()[item]))
