"""Updates and rewrites store the numbers that their function sets, and keep the digits of all others."""

import json
from dataclasses import dataclass
from decimal import Decimal

import flotta
import pydantic
import pytest
from flotta import IndexField, RewriteError
from hypothesis import example, given, settings
from hypothesis import strategies as st
from typing_extensions import TypedDict

from tests.harness.cluster.whole_cluster import running_in_thread

FIELDS = {"rate": float, "price": Decimal, "count": int}
PRINTED = st.floats(-1e12, 1e12).map("{:.17g}".format)  # as C prints a float
LONG = st.builds("{}.{}".format, st.integers(-(10**12), 10**12), st.integers(10**18, 10**22))
NUMBERS = PRINTED | LONG | st.sampled_from(["19.989999999999998", "19.99"])
ROWS = st.fixed_dictionaries({"rate": NUMBERS, "price": NUMBERS, "count": st.integers(0, 2**70).map(str)})
ROUNDED = "rounded"  # the function sets a new number that equals the one that it has received
EDITS = st.dictionaries(st.sampled_from(list(FIELDS)), st.sampled_from([ROUNDED, "7"]))
ItemModel = pydantic.create_model("ItemModel", **FIELDS)
ItemDict = TypedDict("ItemDict", FIELDS)
WRITES = {
    "update": lambda table, function: table.update("row", function),
    "t.update": lambda table, function: table.transact(lambda t: t.update("row", function)),
    "rewrite": lambda table, function: table.rewrite(function),
}


@dataclass
class Item:
    rate: float
    price: Decimal
    count: int


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("cluster"), nodes=1, backup_dir=None) as (loop, cluster):
        loop.run(cluster.create(1, 1))
        with flotta.Client(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=30_000) as client:
            yield client


def exact_items(items):
    return [{name: Decimal(number) for name, number in item.items()} for item in items]


def is_lost_in_a_float(number):
    digits = len(Decimal(number).as_tuple().digits)
    return Decimal(number) not in (Decimal(repr(float(number))), Decimal(f"{float(number):.{digits}g}"))


@pytest.mark.parametrize("write", WRITES)
@settings(max_examples=50, deadline=None)
@given(
    kind=st.sampled_from([dict, Item, ItemModel, ItemDict]),
    items=st.lists(st.tuples(ROWS, EDITS), min_size=1, max_size=3),
    is_reversed=st.booleans(),
)
@example(
    kind=dict,
    items=[({"rate": "19.989999999999998", "price": "1", "count": "1"}, {"rate": ROUNDED})],
    is_reversed=False,
)
def test_set_numbers_are_read_back_and_others_keep_their_digits(client, write, kind, items, is_reversed):
    expected = [dict(stored) for stored, _ in items]
    order = slice(None, None, -1 if is_reversed else 1)

    def edit(row):
        for item, (_, edits), texts in zip(row, items, expected, strict=True):
            fields = item if isinstance(item, dict) else vars(item)
            for name, new in edits.items():
                texts[name] = str(fields[name]) if new == ROUNDED else new
                fields[name] = type(fields[name])(texts[name])
        return row[order]

    row = json.dumps(expected).replace(': "', ": ").replace('",', ",").replace('"}', "}")
    client.put("row", row)
    table = client.table("default", list[kind])
    replaced = [stored[name] for stored, edits in items for name in edits if name != "count"]
    if write == "rewrite" and any(map(is_lost_in_a_float, replaced)):
        with pytest.raises(RewriteError, match="InvalidArgumentError"):
            WRITES[write](table, edit)
        assert client.get("row").value == row.encode()
    else:
        WRITES[write](table, edit)
        assert exact_items(json.loads(client.get("row").value, parse_float=str)) == exact_items(expected[order])


@pytest.mark.parametrize("write", WRITES)
def test_index_finds_the_number_that_was_set(client, write):
    table = client.table(client.create_table(write.replace(".", "-")).name, dict)
    by_price = table.create_index("by_price", [IndexField("price", Decimal)])
    client.table(table.name).put("row", '{"price": 19.989999999999998}')
    WRITES[write](table, lambda _: {"price": 19.99})
    assert by_price.count(Decimal("19.99")) == 1
