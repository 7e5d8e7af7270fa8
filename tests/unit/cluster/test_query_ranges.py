"""The ranges of a query with `any_of`, as any gRPC client may send it."""

from random import Random
from uuid import UUID

import pytest
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.definitions import part_for
from flotta_cluster.indexes.queries import ranges_of
from flotta_cluster.indexes.values import encode_part
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition


def heads_of(index, *parts):
    return list(ranges_of(index, QueryRequest(values=[b""], any_of=[{"values": parts}])).heads)


@pytest.mark.parametrize(("kind", "value"), [("STR", "ann"), ("INT", 120), ("UUID", UUID(int=171))])
def test_shortcut_takes_only_parts_that_decode(kind, value):
    random = Random(1)
    index = IndexDefinition(fields=[{"path": "a", "type": kind}])
    valid = encode_part("value", value)
    for _ in range(1_000):
        at = random.randrange(len(valid) + 1)
        part = valid[:at] + bytes(random.choices(b"01abAg-#%&z{\n", k=random.randrange(3))) + valid[at + 1 :]
        try:
            stored = part_for(index.fields[0], part, "the value")
        except InvalidArgument:
            with pytest.raises(InvalidArgument):
                heads_of(index, part)
        else:
            assert heads_of(index, part) == [stored]


def test_values_that_the_index_stores_alike_are_one_range():
    index = IndexDefinition(fields=[{"path": "a", "type": "STR_IGNORE_CASE"}])
    assert heads_of(index, b"s:Bob#", b"s:ann#", b"s:ANN#") == [b"s:ann#", b"s:bob#"]


@pytest.mark.parametrize(
    ("values", "any_of"), [([], [{}]), ([b"s:a#"], [{}]), ([b""], [{}, {}]), ([b""], [{"values": [b"-:#"] * 1_001}])]
)
def test_malformed_any_of_is_refused(values, any_of):
    index = IndexDefinition(fields=[{"path": "a", "type": "STR"}])
    with pytest.raises(InvalidArgument, match=r"any_of|the limit is 1000"):
        ranges_of(index, QueryRequest(values=values, any_of=any_of))
