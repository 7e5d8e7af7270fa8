"""Each program of the commit simulator's bursts, with the numbers of clients that test another mechanism."""

from functools import partial

import pytest
from flotta_sim.loop import dispose_loops

from tests.simulation.worlds.commits.bursts import BurstWorld

pytestmark = pytest.mark.slow


@pytest.fixture
def world():
    world = BurstWorld(1, None)
    yield world
    dispose_loops([world.loop])


@pytest.mark.parametrize(("clients", "reads_together"), [(1, True), (16, True), (16, False)])
def test_transfers_that_pick_their_accounts_in_each_run_all_commit(world, clients, reads_together):
    world.run_program(partial(world.transfer, True, reads_together), clients)


@pytest.mark.parametrize("work_s", [0, 0.06], ids=["short", "longer than a stall"])
def test_first_burst_on_one_key_costs_one_rerun_each(world, work_s):
    world.run_program(partial(world.debit, work_s), clients=1)


def test_bookings_of_many_clients_all_finish(world):
    world.run_program(partial(world.book, 1), clients=16)


def test_hot_key_keeps_its_rate_after_a_flood(world):
    world.run_program(world.flood, clients=1)
    assert world.transcript.counts["calls_timed_out_in_floods"]


@pytest.mark.parametrize(("clients", "has_function"), [(1, True), (4, True), (4, False)])
def test_transaction_on_two_hot_shards_finishes_beside_steady_writers(world, clients, has_function):
    world.run_program(partial(world.outlast, has_function), clients)


def test_nested_transaction_does_not_wait_for_its_caller(world):
    world.run_program(world.nest, clients=1)
