"""What type checkers must infer for typed tables. `make lint` checks this file; nothing runs it."""

from dataclasses import dataclass, replace
from typing import assert_type

from flotta import AsyncClient, Change, Client, Entry, Table


@dataclass
class Order:
    total: int


class OrderCodec:
    def encode(self, value: Order) -> bytes:
        return b"%d" % value.total

    def decode(self, data: bytes) -> Order:
        return Order(int(data))


client = Client()
orders = client.table("orders", Order)
assert_type(client.get("k"), Entry[bytes] | None)
assert_type(client.table("plain"), Table[bytes])
assert_type(client.table("lists", list[Order]), Table[list[Order]])
assert_type(client.table("own", OrderCodec()), Table[Order])
assert_type(orders.get("7"), Entry[Order] | None)
assert_type(orders.get_many(["7"]), list[Entry[Order] | None])
assert_type(orders.update("7", lambda old: replace(old, total=1)), Order | None)
assert_type(list(orders.scan()), list[Entry[Order]])
assert_type(orders.transact(lambda t: t.get("7")), Entry[Order] | None)
assert_type(next(orders.watch()), Change[Order])
assert_type(orders.live()["7"], Order)
orders.put("7", {"total": 1})  # type: ignore[arg-type]


async def with_tasks(client: AsyncClient) -> None:
    assert_type(await client.table("orders", Order).pop("7"), Entry[Order] | None)


assert_type(client.transact(lambda t: t.table("orders", Order).get("7")), Entry[Order] | None)
assert_type(client.transact(lambda t: t.table("own", OrderCodec()).scan()), list[Entry[Order]])
assert_type(orders.transact(lambda t: t.table("plain").get("k")), Entry[bytes] | None)
