"""What type checkers must infer for typed tables. `make lint` checks this file; nothing runs it."""

from dataclasses import dataclass, replace
from typing import assert_type

from flotta import AsyncClient, Change, Client, Entry, Queue, Table, Transaction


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
names = client.table("names", str)
assert_type(client.get_all((orders, "7"), (names, "a")), tuple[Entry[Order] | None, Entry[str] | None])
assert_type(client.get_all((orders, "7"), (names, "a"), (client, "k"))[2], Entry[bytes] | None)
assert_type(client.transact(lambda t: t.get_all((orders, "7"), (names, "a")))[0], Entry[Order] | None)
assert_type(orders.update("7", lambda old: replace(old, total=1)), Order | None)
assert_type(orders.update("7", lambda old: old, default=None), Order | None)
assert_type(orders.update("7", lambda old: old, default=Order(0)), Order)
assert_type(orders.transact(lambda t: t.update("7", lambda old: old, default=Order(0))), Order)
assert_type(client.update("7", lambda old: old.decode(), default=b""), bytes)
assert_type(client.transact(lambda t: t.update("7", lambda old: old.decode(), default=b"")), bytes)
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
assert_type(client.table("mixed", Order | int), Table[Order | int])
assert_type(client.queue("mixed", Order | int), Queue[Order | int])
assert_type(list(orders.scan(keys_only=True)), list[Entry[Order | None]])
assert_type(list(orders.index("total").scan(keys_only=True)), list[Entry[Order | None]])
assert_type(orders.get("7", head_only=True), Entry[Order | None] | None)
assert_type(list(client.scan(keys_only=True)), list[Entry[bytes]])


def text_fits_bytes(t: Transaction[bytes], queue: Queue[bytes]) -> None:
    client.put("7", "text")
    client.put_many({"7": "text", "8": b"bytes"})
    client.update("7", lambda old: old.decode())
    client.conditional().if_value("7", "text").put("7", "text")
    queue.put("text")
    t.put("7", "text")
    t.enqueue(queue, "text")


def text_does_not_fit_a_class(t: Transaction[Order], queue: Queue[Order]) -> None:
    orders.put("7", "text")  # type: ignore[arg-type]
    orders.put_many({"7": "text"})  # type: ignore[dict-item]
    orders.update("7", repr)  # type: ignore[arg-type]
    orders.conditional().put("7", "text")  # type: ignore[arg-type]
    queue.put("text")  # type: ignore[arg-type]
    t.put("7", "text")  # type: ignore[arg-type]
    t.update("7", repr)  # type: ignore[arg-type]
    t.enqueue(queue, "text")  # type: ignore[misc]
