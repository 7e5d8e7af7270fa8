"""A mirror detects a rollback of its source, although the first leader after it was short-lived."""

import pytest
from flotta_gateway.mirrors.replication.source_checks import UNPROVEN
from flotta_storage.upkeep.leader_duties import LeaderDuties

from tests.simulation.mirrors.mirrored_sites import (
    KEYS,
    sites_fixture,  # noqa: F401 - a fixture
)

pytestmark = pytest.mark.slow


def test_restart_before_the_first_round_of_duties_hides_no_rollback(sites, monkeypatch):
    sites.begin()
    sites.put_all(b"monday")
    disks = sites.disks()
    sites.put(KEYS[0], b"tuesday")
    sites.until_equal()
    rows = sites.rows()
    sites.cut()
    with monkeypatch.context() as patch:
        patch.setattr(LeaderDuties, "_run_round", lambda *_: None)
        sites.restart(disks)
        sites.put_all(b"wednesday")
    for node in sites.rome.world.storages:
        for replica in node.table:
            flush = replica.machine.flush()
            flush()
    sites.restart()
    sites.heal()
    sites.until_problem(UNPROVEN)
    assert sites.rows() == rows
