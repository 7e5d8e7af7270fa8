"""Coordinator logs recorded by earlier releases replay to the same rows.

While a cluster is upgraded, coordinators of both releases apply the same entries, and each may lead the next moment.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from random import Random

import pytest
from flotta_cluster.features import FLOOR_RELEASE
from flotta_coordinator.core import state
from flotta_coordinator.core.codec import is_later
from flotta_coordinator.core.transitions import COMMANDS
from flotta_coordinator.rows import ClusterHead

from tests.releases.recording.coordinator_scenario import ASKED, name_of, record_log
from tests.releases.recording.release_coordinators import (
    SUFFIX,
    Coordinator,
    CoordinatorLog,
    command_names,
    entry_of,
    read_log,
)
from tests.releases.recording.release_log import FOLDER, recorded_files

pytestmark = pytest.mark.slow

FILES = recorded_files(SUFFIX)
FIELDS = FOLDER / "4eb2140" / "coordinator-fields.txt"
LOGS_OF_CI = {
    path.read_bytes() for name in ("4eb2140", f"v{FLOOR_RELEASE}") for path in (FOLDER / name).glob(f"*{SUFFIX}")
}
RESTARTS = 4


def replay(log: CoordinatorLog, *, restarts: bool = False) -> None:
    replica, random = Coordinator(), Random(len(log.entries))
    restart_after = {mark.index for mark in random.sample(log.marks, RESTARTS)} if restarts else set()
    for mark in log.marks:
        while replica.index < mark.index:
            first = replica.index - 1
            replica.apply(log.entries[first : min(first + random.choice((1, 1, 2, 9)), mark.index - 1)])
        assert replica.digest() == mark.rows, f"rows differ after entry {mark.index}"
        if mark.index in restart_after:
            replica.restart()


def case_of(path: Path) -> object:
    """CI replays the logs of the first release and of the previous one, which has every released command."""
    is_in_ci = path.read_bytes() in LOGS_OF_CI
    return pytest.param(path, marks=() if is_in_ci else pytest.mark.nightly)


@pytest.mark.parametrize(
    "path", [*map(case_of, FILES)], ids=lambda path: f"{path.parent.name}-{path.name.removesuffix(SUFFIX)}"
)
def test_coordinator_log_replays_to_the_recorded_state(path: Path) -> None:
    """With restarts along it; what this release records is replayed without any."""
    replay(read_log(path), restarts=True)


def test_changed_command_behaviour_is_detected() -> None:
    log = read_log(FILES[0])
    at = next(at for at, entry in enumerate(log.entries) if b"observe_nodes.1" in entry)
    log.entries[at] = entry_of(1, [("found_cluster.1", {"cluster_id": "one"})])
    with pytest.raises(AssertionError, match="rows differ"):
        replay(log)


def test_scenario_covers_every_command_and_replays_identically() -> None:
    """A short log. `record.py` records long ones, and fails unless every command changes something in them."""
    assert {name_of(request) for request in ASKED} == command_names()
    cluster = record_log(1, 300, restored=True)
    replay(CoordinatorLog(cluster.entries, cluster.marks))


def known_fields() -> Iterator[str]:
    """What goes into entries and rows as it is, whatever its value."""
    modules = (state, *(import_module(kind.__module__) for kind, _ in COMMANDS.values()))
    classes = [var for module in modules for var in vars(module).values() if isinstance(var, type)]
    kinds = set(filter(dataclasses.is_dataclass, classes))
    for kind in {*kinds, ClusterHead} - {state.ClusterState}:
        yield from (f"{kind.__name__}.{field.name}" for field in dataclasses.fields(kind) if not is_later(field))


def test_new_field_is_omitted_until_it_is_set() -> None:
    """Releases before it end on a field that they do not know: give it `codec.later`. A command or a record that is new
    as a whole is known by its level."""
    known = FIELDS.read_text().split()
    kinds = {name.partition(".")[0] for name in known}
    assert sorted(name for name in known_fields() if name.partition(".")[0] in kinds) == known
