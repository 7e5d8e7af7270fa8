"""The state by which the pytest fixtures isolate a test. Child processes inherit it through the environment."""

from __future__ import annotations

import os
from functools import cache

from flotta_cluster.requests.request_limits import REQUEST_ID_BYTES_MAX

from flotta._core import arguments
from flotta._core.addresses import GATEWAY_PORT, parse
from flotta._core.request_ids import TIMED
from flotta.urls import parse_url

URL_VARIABLE = "_FLOTTA_TEST_URL"
SALT_VARIABLE = "_FLOTTA_TEST_SALT"
url = os.environ.get(URL_VARIABLE, "")
"""The server for all clients that have no explicit address; empty outside a test."""
salt = os.environ.get(SALT_VARIABLE, "")
"""Differs for each test that starts with an empty server."""


@cache
def addresses_in(server_url: str) -> str:
    return ",".join(parse(parse_url(server_url).hosts, GATEWAY_PORT))


def salt_request_id(request_id: str) -> str:
    """An id that no earlier test has used: `default` cannot be dropped, so it remembers theirs. Invalid ids stay so."""
    import hashlib  # slow to import

    data = arguments.text("request_id", request_id).encode()
    if not 0 < len(data) <= REQUEST_ID_BYTES_MAX or TIMED.match(request_id):
        return request_id
    return salt + hashlib.sha256(data).hexdigest()
