"""Records logs with the running release. Later releases must reproduce their results, entry for entry.

Nodes of two releases share one Raft group while a cluster is upgraded, so their rows must stay equal. When a release is
made, record it with its own environment, and keep the files:

    /path/to/the/release/.venv/bin/python -m tests.releases.record NAME

`test_releases.py`, `test_coordinator_releases.py` and `test_database_releases.py` replay the logs of every folder under
`logs/`. They are never recorded again, and an existing file is left alone: if a replay differs, the replicas of two
releases would too. The same release makes the same files again. `test_proto_fields.py` compares proto/ with the
fields that are recorded beside the logs.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path
from random import Random

from tests.releases import stored_formats
from tests.releases.recording import release_coordinators as coordinators
from tests.releases.recording import release_database as database
from tests.releases.recording import release_protos as protos
from tests.releases.recording import release_wire as wire
from tests.releases.recording.coordinator_scenario import record_coordinators
from tests.releases.recording.release_log import FOLDER, SUFFIX, RecordedLog, write_log
from tests.releases.recording.release_replica import command_names
from tests.releases.recording.release_scenarios import SCENARIOS


def record() -> dict[str, RecordedLog]:
    """All logs, by name. ValueError if the release knows a command that none of them calls."""
    with tempfile.TemporaryDirectory() as folder:
        logs = {
            name: log
            for seed, scenario in SCENARIOS.items()
            for name, log in scenario(Random(seed), Path(folder) / scenario.__name__)
        }
    called = {wire.name_of(entry.payload) for log in logs.values() for entry in log.entries if entry.payload}
    if missing := command_names() - called:
        raise ValueError(f"no scenario calls {', '.join(sorted(missing))}: add it to release_scenarios.py")
    return logs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name", help="of the release; the folder of its files")
    folder = FOLDER / parser.parse_args().name
    folder.mkdir(parents=True, exist_ok=True)
    for name, log in record().items():
        path = folder / f"{name}{SUFFIX}"
        if not path.exists():
            write_log(path, log)
            print_summary(path, log)
    for name, changes in record_coordinators().items():
        path = folder / f"{name}{coordinators.SUFFIX}"
        if not path.exists():
            coordinators.write_log(path, changes)
            print_summary(path, changes)
    path = folder / f"embedded{database.SUFFIX}"
    if not path.exists():
        rounds = database.record_database()
        coordinators.write_log(path, rounds)
        print_summary(path, rounds)
    path = folder / f"proto{protos.SUFFIX}"
    if not path.exists():
        protos.write_fields(path)
    path = folder / stored_formats.RELEASED.name
    if not path.exists():
        path.write_text("".join(f"{element}\n" for element in sorted(stored_formats.elements())))


def print_summary(path: Path, log: RecordedLog | coordinators.CoordinatorLog) -> None:
    print(f"{path}: {len(log.entries)} entries, {len(log.marks)} marks, {path.stat().st_size} bytes")


if __name__ == "__main__":
    main()
