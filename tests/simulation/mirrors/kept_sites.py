"""A source with the table `orders`, and a mirror that can be made to keep it."""

from __future__ import annotations

import random

from flotta_proto.flotta import kv_tables_pb2
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.kvdb import gateway_pb2 as kv

from tests.simulation.mirrors.mirrored_sites import KEYS, Sites
from tests.simulation.worlds.rollbacks.source import Source

MONDAY = dict.fromkeys(KEYS, b"monday")


class Pair(Sites):
    def __init__(self, rome) -> None:
        super().__init__(rome)
        self.source = Source(rome, self, random.Random(1))

    def begin_with_orders(self) -> None:
        self.begin()
        self.source.create("orders")
        for key in KEYS:
            self.source.put_value(key, b"monday", "orders")
        self.until(lambda: self.values_of(self.table("orders")) == MONDAY)

    def set_orders_aside(self):
        self.source.drop("orders")
        self.until(lambda: self.kept("orders") and self.kept("orders")[0].mirror is None)
        return self.kept("orders")[0]

    def outage(self) -> None:
        """The source deletes one row and changes another, and then forgets that."""
        self.cut()
        self.source.delete(KEYS[:1])
        self.put(KEYS[1], b"tuesday")
        self.heal()

    def in_paris(self, stub, method: str, request):
        return self.rome.call(stub, method, request, address=self.address)

    def get(self, table: str, key: bytes):
        return self.in_paris(KvStub, "Get", kv_tables_pb2.GetRequest(table=table, get=kv.GetRequest(key=key)))

    def write(self, table: str):
        return self.in_paris(KvStub, "Put", kv_tables_pb2.PutRequest(table=table, put=kv.PutRequest(key=KEYS[0])))

    def restart_gateways(self) -> None:
        for gateway in self.paris.world.gateways:
            gateway.on_crash = None
            gateway.crash(power=True, why="restart")
            gateway.start()
