"""A client of the cluster simulation that moves money between a few accounts, a transaction each.

Each transfer also writes a row that records what it moved. So every read of the whole table, itself a transaction,
immediately reveals a partial, duplicated or lost acknowledged transfer.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import grpc
import grpc.aio
from flotta_cluster.values import value_of
from flotta_proto.flotta import tables_pb2
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2_grpc import FunctionsStub, RangesStub, TransactionsStub
from flotta_sim.checkers import SafetyViolation
from flotta_sim.clock import stream
from flotta_sim.outsider import Outsider
from flotta_sim.rpc import SimChannel

from tests.simulation.worlds.cluster.profile import runs_transfers
from tests.simulation.worlds.cluster.workloads.clears import ClearedRows
from tests.simulation.worlds.cluster.workloads.clients import CODES

if TYPE_CHECKING:
    from tests.simulation.worlds.cluster.world import ClusterWorld

TABLE = "bank"
ACCOUNTS = (b"a0", b"a1", b"a2", b"a3")
START = 1_000
TRANSFERS_MAX = 400
ATTEMPTS_MAX = 6
SHORT_MS = 40


class BankClient:
    """One closed loop; does nothing unless the profile wants a bank."""

    def __init__(self, cluster: ClusterWorld, outsider: Outsider) -> None:
        self.idle = True
        self._cluster = cluster
        self._outsider = outsider
        self._rng = stream(cluster.world.seed, "cluster/bank-client")
        self._stopped = not runs_transfers(cluster.profile)
        self._ids = 0
        self._done: set[bytes] = set()  # acknowledged
        self._refused: set[bytes] = set()  # certainly not done
        self._cleared = ClearedRows(self._commit_surely, self._clear, self._rng)
        cluster.spawn(outsider, self._run())

    def stop(self) -> None:
        """No transfer more; after a last look the table goes."""
        self._stopped = True

    async def _run(self) -> None:
        while self._cluster.map_rules.newest.default_table is None:  # noqa: ASYNC110 - no event to await
            await asyncio.sleep(0.2)
        if self._stopped:
            return
        self.idle = False
        await self._open()
        number = 0
        while not self._stopped:
            self.idle = True
            await asyncio.sleep(self._rng.random() * 0.3)
            self.idle = False
            if number < TRANSFERS_MAX:
                number += 1
                await self._transfer(b"t%d" % number)
                if self._rng.random() < 0.1:
                    await self._cleared.step()
            await self._look()
        while not await self._look():  # noqa: ASYNC110 - each time is another attempt
            await asyncio.sleep(0.2)
        await self._order("Drop", tables_pb2.DropTableRequest(name=TABLE))
        self.idle = True

    async def _open(self) -> None:
        create = tables_pb2.CreateTableRequest(name=TABLE, num_shards=1, replication_factor=3, token=TABLE)
        await self._order("Create", create)
        first = pb.Compare(key=ACCOUNTS[0], relation=pb.Compare.NOT_EQUAL)
        txn = pb.Txn(compares=[first], success=[_put(account, START) for account in ACCOUNTS])
        while await self._commit(txn, "") is None:  # noqa: ASYNC110 - each time is another attempt
            await asyncio.sleep(0.2)

    async def _order(self, method: str, request: Any) -> None:
        """Until it is done."""
        tries = 0
        while True:
            tries += 1
            try:
                await self._call(TablesStub, method, request, 4.0)
                return
            except grpc.aio.AioRpcError as error:
                if tries > 1 and error.code() is grpc.StatusCode.NOT_FOUND:
                    return  # an earlier attempt dropped it
            await asyncio.sleep(0.3)

    async def _transfer(self, name: bytes) -> None:
        rng = self._rng
        if rng.random() < 0.3:  # some at once: rounds of calls follow each other before they are done
            count = rng.choice((1, 1, 6))
            await asyncio.gather(*(self._call_transfer(name + b"-%d" % number) for number in range(count)))
            return
        source, target = rng.sample(ACCOUNTS, 2)
        amount = rng.randrange(1, 9)
        note = pb.Step(put=pb.PutStep(key=name, value=b"%s %s %d" % (source, target, amount)))
        if rng.random() < 0.5:
            txn = pb.Txn(success=[_add(source, -amount), _add(target, amount), note])
        else:
            read = await self._commit(pb.Txn(success=[_get(source), _get(target)]), "")
            if read is None:
                return
            if not all(result.rows for result in read.results):
                raise SafetyViolation(f"account {source!r} or {target!r} is gone")
            before = [result.rows[0] for result in read.results]
            compares = [pb.Compare(key=row.key, target=pb.Compare.VERSION, version=row.version) for row in before]
            # For a moment the first one expires soon: no trace of that may be left.
            steps = [
                pb.Step(put=pb.PutStep(key=source, value=b"%d" % (int(before[0].value) - amount), ttl_ms=SHORT_MS)),
                pb.Step(touch=pb.TouchStep(key=source)),
                _put(target, int(before[1].value) + amount),
                note,
            ]
            if amount % 2:  # a simple transaction, which takes the native paths
                steps[:2] = [_put(source, int(before[0].value) - amount)]
            txn = pb.Txn(compares=compares, success=steps)
        if rng.random() < 0.1:  # it cannot be done as a whole: the note is no number
            txn.success.append(_add(name, 1))
        answer = await self._answer_to(txn, self._id_of(name))
        if answer is not None:
            self._known(name, "transfers", is_done=answer.status.code == CODES.OK and answer.succeeded)

    async def _answer_to(self, txn: pb.Txn, request_id: str) -> pb.CommitResponse | None:
        """None: the outcome is unknown, after many attempts."""
        for _ in range(ATTEMPTS_MAX):
            answer = await self._commit(txn, request_id)
            if answer is not None:
                return answer
            await asyncio.sleep(self._rng.random() * 0.2)
        return None

    async def _commit_surely(self, txn: pb.Txn) -> bool:
        self._ids += 1
        answer = await self._answer_to(txn, self._id_of(b"c%d" % self._ids))
        return answer is not None and answer.status.code == CODES.OK

    async def _clear(self, start: bytes, end: bytes) -> bool:
        request = pb.ClearRequest(table=TABLE, start=start, end=end)
        try:
            answer: pb.ClearResponse = await self._call(RangesStub, "Clear", request, 1.5)
        except grpc.aio.AioRpcError:
            return False
        is_done = answer.status.code == CODES.OK and not answer.changing
        self._cluster.world.transcript.count("ranges_cleared", is_done)
        return is_done

    async def _call_transfer(self, name: bytes) -> None:
        """By a function of the storage nodes."""
        source, target = self._rng.sample(ACCOUNTS, 2)
        arguments = [value_of(one) for one in (source, target, self._rng.randrange(1, 9), name)]
        request = pb.CallRequest(table=TABLE, call=pb.Invocation(function="transfer", arguments=arguments))
        request.ctx.request_id = self._id_of(name)
        for _ in range(ATTEMPTS_MAX):
            try:
                answer = await self._call(FunctionsStub, "Call", request, 1.5)
            except grpc.aio.AioRpcError:
                answer = None
            if answer is not None and answer.status.code == CODES.OK:
                self._known(name, "calls", is_done=True)
                return
            await asyncio.sleep(self._rng.random() * 0.2)

    def _id_of(self, name: bytes) -> str:
        return f"flotta:{self._cluster.world.wall_ms}:bank-{name.decode()}"

    def _known(self, name: bytes, what: str, *, is_done: bool) -> None:
        (self._done if is_done else self._refused).add(name)
        self._cluster.world.transcript.count(what if is_done else f"{what}_refused")

    async def _look(self) -> bool:
        """The balances must match the stored transfers. False: no answer."""
        answer = await self._commit(pb.Txn(success=[pb.Step(get=pb.GetStep(key=b"", range_end=b""))]), "")
        if answer is None or answer.status.code != CODES.OK:
            return False
        rows = {row.key: row.value for row in answer.results[0].rows}
        self._cleared.take(rows)
        expected = dict.fromkeys(ACCOUNTS, START)
        there = {key for key in rows if key not in expected}
        for name in there:
            source, target, amount = rows[name].split()
            expected[source] -= int(amount)
            expected[target] += int(amount)
        found = {account: int(rows.get(account, b"-1")) for account in ACCOUNTS}
        if found != expected:
            raise SafetyViolation(f"the accounts have {found}, by their transfers it would be {expected}")
        if lost := self._done - there:
            raise SafetyViolation(f"transfers {sorted(lost)} were acknowledged, and are gone")
        if undead := self._refused & there:
            raise SafetyViolation(f"transfers {sorted(undead)} were refused, and done")
        self._cluster.world.transcript.count("bank_looks")
        return True

    async def _commit(self, txn: pb.Txn, request_id: str) -> pb.CommitResponse | None:
        """None if the outcome is unknown, or if it may be tried again."""
        request = pb.CommitRequest(table=TABLE, txn=txn)
        if request_id:
            request.ctx.request_id = request_id
        try:
            answer: pb.CommitResponse = await self._call(TransactionsStub, "Commit", request, 1.5)
        except grpc.aio.AioRpcError:
            return None
        known = (CODES.OK, CODES.PRECONDITION_FAILED)
        return answer if answer.status.code in known else None

    async def _call(self, stub: Any, method: str, request: Any, timeout: float) -> Any:
        address = self._rng.choice(self._cluster.gateways).address
        channel: Any = SimChannel(self._cluster.wires, self._outsider, address, None)
        return await getattr(stub(channel), method)(request, timeout=timeout)


def _put(key: bytes, balance: int) -> pb.Step:
    return pb.Step(put=pb.PutStep(key=key, value=b"%d" % balance))


def _add(key: bytes, amount: int) -> pb.Step:
    return pb.Step(add=pb.AddStep(key=key, number=amount))


def _get(key: bytes) -> pb.Step:
    return pb.Step(get=pb.GetStep(key=key))
