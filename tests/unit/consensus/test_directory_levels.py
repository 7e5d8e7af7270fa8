"""The level in use and the hold of a data directory."""

from __future__ import annotations

import errno
import json
from contextlib import closing, contextmanager
from unittest import mock

import pytest
from flotta_cluster.features import FLOOR
from flotta_consensus import identity
from flotta_consensus.identity import DataDirectory, IdentityError
from flotta_consensus.levels import LEVEL, DirectoryLevels, PeerLevels


@contextmanager
def started(path, *, hold=False):
    with closing(DataDirectory.open(path, "node-1")) as directory:
        yield DirectoryLevels.open(directory, hold=hold)


def stored_format(path):
    return json.loads((path / "identity.json").read_text())["format"]


def full_disk():
    return mock.patch.object(identity, "replace_file", side_effect=OSError(errno.ENOSPC, "No space left on device"))


def test_hold_survives_a_start_without_it(tmp_path):
    with started(tmp_path, hold=True):
        pass
    with started(tmp_path) as levels:
        levels.follow(used=FLOOR)
        assert (levels.used, levels.held, stored_format(tmp_path)) == (FLOOR, LEVEL, 2)


@pytest.mark.parametrize(("used", "held"), [(0, 0), (0, FLOOR), (FLOOR - 1, 0)])
def test_older_directory_is_raised_to_the_floor(tmp_path, used, held):
    with closing(DataDirectory.open(tmp_path, "node-1")) as directory:
        directory.adopt("cluster", 1)
        directory.store_levels(used, held)
    with full_disk(), pytest.raises(IdentityError, match="the release level cannot be stored"), started(tmp_path):
        pass
    with started(tmp_path) as levels:
        assert (levels.used, identity.read_stored(tmp_path).used_level, stored_format(tmp_path)) == (FLOOR, FLOOR, 2)


def test_new_directory_records_the_level_of_its_cluster(tmp_path):
    with started(tmp_path, hold=True) as levels:
        assert (levels.used, identity.read_stored(tmp_path).used_level) == (FLOOR, 0)
        levels.follow(used=FLOOR)
        assert identity.read_stored(tmp_path).used_level == FLOOR


def test_level_in_use_never_falls(tmp_path):
    with started(tmp_path) as levels:
        levels.follow(used=LEVEL + 1)
    with started(tmp_path, hold=True) as levels:
        levels.follow(used=FLOOR)
        assert (levels.used, levels.held, stored_format(tmp_path)) == (LEVEL, 0, 2)


def test_directory_of_a_finished_later_upgrade_is_refused_unchanged(tmp_path):
    with closing(DataDirectory.open(tmp_path, "node-1")) as directory:
        directory.store_levels(LEVEL + 1, 0)
    before = (tmp_path / "identity.json").read_bytes()
    with pytest.raises(IdentityError, match=f"to release level {LEVEL + 1} is finished"), started(tmp_path, hold=True):
        pass
    assert (tmp_path / "identity.json").read_bytes() == before


def test_level_counts_only_once_it_is_stored(tmp_path):
    with closing(DataDirectory.open(tmp_path, "node-1")) as directory:
        peers = PeerLevels(directory)
        peers.limit = DirectoryLevels.open(directory, hold=False)
        with full_disk():
            peers.limit.follow(used=LEVEL)
        assert peers.least([0]) == FLOOR
        peers.limit.follow(used=LEVEL)
        assert peers.least([0]) == LEVEL


def test_hold_that_cannot_be_stored_prevents_the_start(tmp_path):
    with started(tmp_path):
        pass
    with full_disk(), pytest.raises(IdentityError, match="the hold cannot be stored"), started(tmp_path, hold=True):
        pass
