"""Transfers between bounded balances with `t.add`, through the SDK, under the faults of the commit simulator.

Each transfer also puts a receipt. Checked: no stored balance is ever outside its bounds; each balance is the sum of the
receipts; a transfer has a receipt if it was confirmed, and none if it was refused; a refusal names a counter that could
not take its add; and a function that reads nothing runs once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from flotta import AsyncClient, BoundError, OutcomeUnknownError, UnavailableError
from flotta_proto.flotta.storage_pb2 import DECIDE, FINISH, PREPARE
from flotta_sim.checkers import SafetyViolation
from flotta_sim.clock import stream
from flotta_sim.loop import dispose_loops
from flotta_sim.muted_logs import muted_logs

from tests.harness.sim.result import RunResult, run_to_result
from tests.simulation.worlds.cluster.serial_order import Key
from tests.simulation.worlds.cluster.stored_changes import StoredChanges
from tests.simulation.worlds.commits.delays import LATE_S
from tests.simulation.worlds.commits.focus import Focus
from tests.simulation.worlds.commits.queries.sdk import ADDRESS, simulated_sdk
from tests.simulation.worlds.commits.shards import TABLE_IDS, ReshapedShards
from tests.simulation.worlds.commits.site import CommitSite

FAULTS_S = 0.8
SETTLE_S = 30
CLIENTS = 4
BALANCE_MAX = 9
ACCOUNTS = [(table, b"{%s-%d}" % (table.encode(), number)) for table in TABLE_IDS for number in range(2)]


@dataclass
class Transfer:
    """Without a second account, it is a deposit or a withdrawal."""

    receipt: Key
    amounts: dict[Key, int]
    is_committed: bool | None = None  # None: its caller does not know


class BalanceWorld(CommitSite):
    def __init__(self, seed: int, echo: Callable[[str], None] | None) -> None:
        rng = stream(seed, "commit/balances")
        focus = Focus(
            "balances",
            None,
            faults=rng.choice((0.01, 0.04)),
            late=rng.choice(((), (PREPARE,), (FINISH,))),
            repeated=rng.choice(((), (PREPARE, DECIDE))),
            unanswered=rng.choice(((), (DECIDE,))),
            deaths=0.03,
            reshape_every_s=0.3,
        )
        super().__init__(seed, echo, rng, focus)
        self._transfers: list[Transfer] = []

    def run(self) -> None:
        with simulated_sdk(self), self.short_times():
            self.run_phase(self._main(), SETTLE_S)

    async def _main(self) -> None:
        changes = StoredChanges(ACCOUNTS)
        self.start_nodes(changes)
        shards = ReshapedShards(self, (1, 2))
        self.publish(shards.next_map())
        self.start_gateways()
        work = [self._keep_transferring() for _ in range(CLIENTS)]
        work += [shards.reshape(shard, self.focus.reshape_every_s) for shard in shards.all]
        await asyncio.gather(*work, shards.sweep(), self._stop_faults())
        await asyncio.sleep(2 * max(LATE_S))  # for the last late messages and their entries
        await shards.wait_until_drained()
        for account, values in changes.in_order().items():
            if not all(0 <= int(value) <= BALANCE_MAX for (value,) in values):
                raise SafetyViolation(f"{account} has passed a bound: {values}")
        async with AsyncClient(ADDRESS) as client:
            await self._check_totals(client)

    async def _stop_faults(self) -> None:
        await asyncio.sleep(FAULTS_S)
        self.delays.has_faults = False

    async def _keep_transferring(self) -> None:
        async with AsyncClient(ADDRESS) as client:
            while self.delays.has_faults:
                transfer = self._draw_transfer()
                request_id = self.rng.choice(("", "", f"transfer-{len(self._transfers)}"))
                await self._transfer(client, transfer, request_id)
                if request_id and transfer.is_committed is not False:
                    await self._repeat(client, transfer, request_id)

    def _draw_transfer(self) -> Transfer:
        rng = self.rng
        amount = rng.choice((-6, -3, 3, 6, 6))
        amounts = dict(zip(rng.sample(ACCOUNTS, rng.choice((1, 2, 2))), (amount, -amount), strict=False))
        receipt = rng.choice(list(TABLE_IDS)), b"{receipt-%d}" % len(self._transfers)
        self._transfers.append(transfer := Transfer(receipt, amounts))
        return transfer

    async def _repeat(self, client: AsyncClient, transfer: Transfer, request_id: str) -> None:
        """A second call with the same id adds nothing if the first has committed, and is then never refused."""
        again = Transfer(transfer.receipt, transfer.amounts)
        was_refused = await self._transfer(client, again, request_id)
        if was_refused and transfer.is_committed:
            raise SafetyViolation(f"{transfer} was refused when it was repeated")
        if again.is_committed:
            self.transcript.count("adds_repeated")
            transfer.is_committed = True

    async def _transfer(self, client: AsyncClient, transfer: Transfer, request_id: str) -> bool:
        """Returns whether a bound has refused it."""
        table, receipt = transfer.receipt
        has_read = self.rng.random() < 0.3
        runs = []

        async def move(t: Any) -> None:
            runs.append(t)
            if has_read:
                await t.get(receipt)
            for (name, key), amount in transfer.amounts.items():
                t.table(name).add(key, amount, min=0, max=BALANCE_MAX)
            t.put(receipt, b"paid")

        try:
            await client.table(table).transact(move, request_id=request_id)
        except OutcomeUnknownError:
            return False
        except UnavailableError as error:
            self.transcript.note("balances", repr(error))
            transfer.is_committed = False
            return False
        except BoundError as error:
            _check_refusal(transfer, error)
            self.transcript.count("adds_refused")
            transfer.is_committed = False
            return True
        finally:
            if len(runs) > 1 and not has_read:
                raise SafetyViolation(f"the function of {transfer} ran {len(runs)} times")
        self.transcript.count("adds_committed")
        transfer.is_committed = True
        return False

    async def _check_totals(self, client: AsyncClient) -> None:
        totals = dict.fromkeys(ACCOUNTS, 0)
        for transfer in self._transfers:
            table, receipt = transfer.receipt
            has_receipt = await client.table(table).get(receipt) is not None
            if transfer.is_committed not in (None, has_receipt):
                raise SafetyViolation(f"{transfer} has {'a' if has_receipt else 'no'} receipt")
            for account, amount in transfer.amounts.items():
                totals[account] += amount * has_receipt
        for (table, key), total in totals.items():
            entry = await client.table(table, int).get(key)
            if (balance := 0 if entry is None else entry.value) != total:
                raise SafetyViolation(f"{key!r} is {balance}, but its receipts come to {total}")


def _check_refusal(transfer: Transfer, error: BoundError) -> None:
    amount = transfer.amounts.get((error.table, error.key))
    if amount is None or 0 <= error.value + amount <= BALANCE_MAX:
        raise SafetyViolation(f"{transfer} was refused without a cause: {error}")


def run_balances(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    with muted_logs():
        world = BalanceWorld(seed, echo)
        return run_to_result(seed, "with balances", world.transcript, world.run, lambda: dispose_loops([world.loop]))
