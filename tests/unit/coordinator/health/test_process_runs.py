"""What the coordinators conclude from the starts, exits and limits that processes report, and from failed backups."""

from flotta_cluster.health.findings import BACKUP_FAILED_SHOWN_MS
from flotta_coordinator.core.health import process_runs
from flotta_coordinator.core.health.process_runs import ProcessRuns
from flotta_coordinator.core.operations.failed_backups import failed_backups
from flotta_coordinator.core.state import Operation, OperationKind, OperationStatus
from flotta_proto.flotta.gateways_pb2 import ProcessReport

DOWN = {"n": 30_000}


class Reports:
    def __init__(self):
        self.runs = ProcessRuns()
        self.now_ms = 0
        self.run_id = 0

    def send(self, *stages, **fields):
        for stage in stages:
            self.run_id += stage == "STARTING"
            self.now_ms += 1_000
            defaults = {"role": "node", "name": "n", "run_id": str(self.run_id), "stage": stage}
            self.runs.take(ProcessReport(**defaults | fields), "10.0.0.1", self.now_ms)
        return self

    def findings(self, down=None, running=(), after_ms=0):
        return self.runs.findings(running, down or {}, self.now_ms + after_ms)

    def kinds(self, *args, **options):
        return [(finding.kind, finding.is_problem) for finding in self.findings(*args, **options)]


def test_clean_restarts_and_scaling_down_leave_no_finding():
    reports = Reports().send(*["STARTING", "RUNNING", "STOPPED"] * 5)
    assert reports.kinds() == []
    assert reports.kinds(DOWN) == [("process-stopped", False)]
    assert reports.send("STARTING", "RUNNING").kinds() == []


def test_kinds_that_only_another_release_has_keep_their_severity():
    problem = {"kind": "packets-lost", "text": "retransmits"}
    note = {"kind": "cpu-stolen", "text": "is slowed down"}
    reports = Reports().send("STARTING").send("RUNNING", notices=[problem], advice=[note])
    assert reports.kinds(running=["n"]) == [("packets-lost", True), ("cpu-stolen", False)]
    assert reports.send("STOPPED", "STARTING", "RUNNING").kinds(running=["n"]) == []


def test_clean_restarts_in_a_loop_are_a_note_while_they_are_recent():
    reports = Reports().send(*["STARTING", "RUNNING", "STOPPED"] * 6, "STARTING", "RUNNING")
    (finding,) = reports.findings(running=["n"])
    assert (finding.kind, finding.is_problem) == ("process-restarts", False)
    assert finding.text.startswith("node n was shut down cleanly 6 times in the last 17 s")
    assert reports.kinds(running=["n"], after_ms=process_runs.RECENT_MS) == []


def test_processes_that_share_a_name_are_no_crash():
    reports = Reports()
    for host in "abab":
        reports.send("STARTING", "RUNNING", instance=host)
    assert reports.kinds() == []


def test_crash_loop_is_a_problem_only_while_it_lasts():
    reports = Reports().send("STARTING", "FAILED", error="read-only")
    assert reports.kinds() == [("process-exited", False)]
    reports.send(*["STARTING", "FAILED"] * 2, error="read-only")
    (finding,) = reports.findings(DOWN)
    assert finding.is_problem
    assert (
        finding.text == "node n keeps failing and restarting: 3 failures in 10 min; 0 s ago, it exited with: read-only"
    )
    assert reports.kinds(after_ms=process_runs.LOOP_PAUSE_MS) == [("process-exited", False)]
    assert reports.kinds(running=["n"], after_ms=process_runs.NOTICED_MS) == [("process-exited", False)]
    assert reports.kinds(after_ms=process_runs.RECENT_MS) == []
    assert reports.kinds(DOWN, after_ms=process_runs.RECENT_MS) == [("process-exited", False)]
    assert reports.runs.exits_of(["n", "other"], reports.now_ms) == [finding]
    assert reports.send("STARTING", "RUNNING").kinds() == [("process-exited", False)]
    assert reports.runs.exits_of(["n"], reports.now_ms) == []


def test_run_without_an_end_is_a_crash_at_the_next_start():
    reports = Reports().send("STARTING", "RUNNING", oom_kills=4)
    assert "no heartbeat for 30 s, and has reported neither" in reports.findings(DOWN)[0].text
    (finding,) = reports.send("STARTING", oom_kills=5, memory_limits="1 GiB").findings(DOWN)
    assert "killed while it was running" in finding.text
    assert "OOM killer" in finding.text
    assert "limited to 1 GiB" in finding.text
    (finding,) = reports.send("STARTING", oom_kills=5).findings(DOWN)
    assert finding.text.endswith("killed while it was starting, without reporting an error")


def test_duplicates_of_a_live_process_are_no_crash_loop():
    reports = Reports().send("STARTING", "RUNNING", "STARTING")
    assert reports.kinds(running=["n"]) == []
    reports.send("FAILED", *["STARTING", "FAILED"] * 2, error="locked")
    (finding,) = reports.findings(running=["n"])
    assert not finding.is_problem
    assert "is running, but a process with its name failed: 3 failures in" in finding.text
    assert reports.kinds(DOWN) == [("process-failing", True)]
    assert reports.send("RUNNING", run_id="1").kinds() == []


def test_duplicates_are_no_crash_loop_for_a_restarted_coordinator():
    reports = Reports().send(*["STARTING", "FAILED"] * 3)
    assert reports.kinds(running=["n"]) == [("process-exited", False)]


def test_withdrawn_crash_leaves_earlier_failures():
    reports = Reports().send("STARTING", "FAILED", "STARTING", "RUNNING", error="disk")
    reports.send("STARTING", "FAILED", error="locked")
    (finding,) = reports.send("RUNNING", run_id="2").findings(running=["n"])
    assert finding.text == "node n was restarted after it failed: 5 s ago, it exited with: disk"


def test_crash_loop_is_a_problem_although_each_run_is_heard():
    assert Reports().send(*["STARTING", "RUNNING", "FAILED"] * 3).kinds(running=["n"]) == [("process-failing", True)]
    killed = Reports().send(*["STARTING", "RUNNING"] * 4, "STARTING")
    assert killed.kinds(running=["n"]) == [("process-failing", True)]


def test_late_report_does_not_undo_an_exit():
    reports = Reports().send("STARTING", "STOPPED", "RUNNING", "FAILED")
    assert reports.kinds(DOWN) == [("process-stopped", False)]


def test_limits_end_with_the_next_report_or_expire():
    limits = {"notices": [{"kind": "full", "text": "is full"}], "advice": [{"kind": "near", "text": "is nearly full"}]}
    reports = Reports().send("RUNNING", **limits)
    assert reports.kinds() == reports.kinds(DOWN) == [("full", True), ("near", False)]
    assert [finding.kind for finding in reports.runs.notices(reports.now_ms)] == ["full", "near"]
    assert reports.kinds(after_ms=process_runs.LIMITS_TTL_MS) == []
    assert reports.send("RUNNING").kinds() == []


def test_memory_and_findings_are_bounded():
    reports = Reports()
    for number in range(process_runs.PROCESSES_MAX + 1):
        reports.send("FAILED", name=str(number))
    assert len(reports.runs.origins()) == process_runs.PROCESSES_MAX
    assert "0" not in reports.runs.origins()
    assert len(reports.findings()) == process_runs.FINDINGS_MAX


def test_failed_backup_is_a_note_until_another_succeeds():
    def subjects(*statuses, now_ms=0):
        operations = [
            Operation(number, OperationKind.BACKUP, "/b", "", 0, 0, OperationStatus[status])
            for number, status in enumerate(statuses, 1)
        ]
        return [finding.subject for finding in failed_backups(operations, now_ms) if not finding.is_problem]

    assert subjects("DONE", "FAILED", "CANCELLED", "RUNNING") == ["2"]
    assert (
        subjects("FAILED", "DONE") == subjects("CANCELLED") == subjects("FAILED", now_ms=BACKUP_FAILED_SHOWN_MS) == []
    )


def test_failed_backup_shows_only_the_system_error():
    outcome = "No space left on device: key b'card-4711'"
    failed = Operation(7, OperationKind.BACKUP, "/acme", "", 0, 0, OperationStatus.FAILED, outcome=outcome)
    (finding,) = failed_backups([failed], 0)
    assert finding.text == (
        "the newest backup (operation 7) failed (No space left on device): see `flotta ops` for the cause, "
        "and take another backup"
    )


def test_member_that_is_down_with_an_earlier_release_is_named():
    def outdated(reports, heard_levels):
        return [finding.subject for finding in reports.runs.outdated(DOWN, heard_levels, 1_000)]

    assert outdated(Reports().send("STARTING", "FAILED"), {"n": 1_000}) == ["n"]
    assert outdated(Reports().send("STARTING", "FAILED", level=1_000), {"n": 999}) == []
    assert outdated(Reports().send("STARTING", "FAILED", "STARTING"), {}) == ["n"]
    assert outdated(Reports(), {"n": 999}) == ["n"]
    assert outdated(Reports(), {}) == []
