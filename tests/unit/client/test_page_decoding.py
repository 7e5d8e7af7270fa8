"""Long pages are decoded by column, although protobuf omits empty fields."""

import pytest
from flotta import Entry
from flotta._core.messages import page_of
from flotta_proto.flotta.kv_pb2 import ScanResponse

FIELDS = ("key", "value", "version", "create_time_ms", "update_time_ms", "expire_time_ms")


@pytest.mark.parametrize("count", [0, 3, 100])
@pytest.mark.parametrize("pattern", [(0, 0), (0, 1), (1, 0), (1, 1)])
def test_fields_stay_with_their_rows(count, pattern):
    rows = [(b"k%d" % n, b"v%d" % n * pattern[n % 2], n + 1, n, n + 2, (n + 3) * pattern[n % 2]) for n in range(count)]
    response = ScanResponse(status={"code": "OK"}, entries=[dict(zip(FIELDS, row, strict=True)) for row in rows])
    assert page_of(response).entries == tuple(Entry(*row) for row in rows)
