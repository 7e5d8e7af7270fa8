"""An archive without a writer is a problem until a writer returns or an operator ends it."""

from __future__ import annotations

import pytest
from flotta_coordinator.core.archives.archive_writers import GRACE_MS, ArchiveWriters, stopped_archives
from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.commands.archive_commands import EndArchives, MarkArchiveStopped
from flotta_coordinator.core.decisions.sentences import sentence_of
from flotta_coordinator.core.health.known_gateways import HEARD_MS
from flotta_coordinator.core.results import Applied
from flotta_coordinator.core.state import ClusterState
from flotta_coordinator.core.transitions import apply
from flotta_proto.flotta.gateways_pb2 import AdminService

WRITER = AdminService(address="db1:8089", archive="/archive")
IDLE = AdminService(address="db2:8089", archive="")


class Leader:
    def __init__(self) -> None:
        self.state = ClusterState()
        self.now_ms = 1_000
        self.writers = ArchiveWriters(self.now_ms)

    def submit(self, command: ClusterCommand) -> None:
        applied = apply(self.state, command, self.now_ms)
        assert isinstance(applied, Applied)
        self.state = applied.state

    def sees(self, *admins: AdminService, after_ms: int = 0) -> list[tuple[str, bool]]:
        self.now_ms += after_ms
        for command in self.writers.due_changes(self.state.archives, admins, self.now_ms):
            self.submit(command)
        return [(finding.subject, finding.is_problem) for finding in stopped_archives(self.state.archives, admins)]

    def fail_over(self) -> None:
        self.writers = ArchiveWriters(self.now_ms)


def stopped() -> Leader:
    leader = Leader()
    assert leader.sees(WRITER, IDLE, after_ms=10 * GRACE_MS) == []
    assert leader.sees(IDLE, after_ms=GRACE_MS - 1) == []
    assert leader.sees(IDLE, after_ms=1) == [("/archive", True)]
    return leader


def test_problem_survives_a_failover_and_ends_with_a_writer_at_any_address():
    leader = stopped()
    leader.fail_over()
    assert leader.sees() == [("/archive", True)]
    assert leader.sees(AdminService(address="pod-2:8089", archive="/archive")) == []
    assert leader.sees() == [], "the grace period starts again"
    assert [sentence_of(decision) for decision in leader.state.decisions] == [
        "admin service db1:8089 writes the archive in /archive",
        "no admin service writes the archive in /archive; the last was db1:8089",
        "admin service pod-2:8089 writes the archive in /archive",
    ]


def test_new_leader_waits_for_a_writer_that_it_has_never_seen():
    leader = Leader()
    leader.sees(WRITER)
    leader.now_ms += 10 * GRACE_MS
    leader.fail_over()
    assert leader.sees(after_ms=GRACE_MS - 1) == []
    assert leader.sees(after_ms=1) == [("/archive", True)]


def test_scaling_down_one_of_two_writers_is_no_problem():
    leader = Leader()
    other = AdminService(address="db3:8089", archive="/archive")
    leader.sees(WRITER, other)
    assert leader.writers.due_changes(leader.state.archives, [other, WRITER], leader.now_ms) == []
    assert leader.sees(other, after_ms=GRACE_MS) == leader.sees(other, after_ms=GRACE_MS) == []


def test_each_of_two_archives_needs_a_writer():
    leader = Leader()
    leader.sees(WRITER)
    leader.sees(WRITER, AdminService(address="db3:8089", archive="s3://bucket"))
    assert leader.sees(WRITER, after_ms=GRACE_MS) == [("s3://bucket", True)]


def test_archive_in_a_new_place_replaces_a_stopped_one():
    leader = stopped()
    assert leader.sees(AdminService(address="pod-2:8089", archive="s3://bucket")) == []
    assert list(leader.state.archives) == ["s3://bucket"]


@pytest.mark.parametrize(("overlap_ms", "problems"), [(HEARD_MS - 1, []), (HEARD_MS, [("/archive", True)])])
def test_archive_in_a_new_place_replaces_one_whose_killed_writer_was_still_listed(overlap_ms, problems):
    leader = Leader()
    successor = AdminService(address="db2:8089", archive="/other")
    leader.sees(WRITER)
    leader.sees(WRITER, successor, after_ms=GRACE_MS)
    leader.sees(WRITER, successor, after_ms=overlap_ms)
    leader.sees(successor, after_ms=1)
    assert leader.sees(successor, after_ms=GRACE_MS) == problems


def test_ended_archive_is_not_revived_by_a_late_command():
    leader = stopped()
    leader.submit(EndArchives(("/archive",)))
    leader.submit(MarkArchiveStopped("/archive"))
    assert leader.sees(IDLE, after_ms=GRACE_MS) == []
