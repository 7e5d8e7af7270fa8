"""Conditions that programs act on have a typed field, whatever their message says."""

from types import SimpleNamespace

import pytest
from flotta_admin.backups.archiver.report import ArchiveReport
from flotta_cluster.errors import KvCode, duplicate_index
from flotta_cluster.health.health_call import is_isolated
from flotta_cluster.retry import failure_of_reply, status_of
from flotta_gateway.core.partition import LASTING_MS, PartitionDetector
from flotta_proto.flotta.storage_pb2 import Operation
from flotta_proto.kvdb.coordinator_pb2 import ALIVE, NodeRecord
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.process.disk_account import DiskAccount
from flotta_runtime.process.disk_space import DiskSpace
from flotta_storage.core.txn_limits import StepFailure
from flotta_storage.requests import replies
from flotta_storage.upkeep.heartbeat import disk_report

MIB = 1 << 20


@pytest.mark.parametrize(("free_mib", "refuses_puts"), [(400, True), (600, False), (5_000, False)])
def test_disk_report_says_whether_puts_are_refused(free_mib, refuses_puts):
    disk = SimpleNamespace(room=DiskSpace(free_mib * MIB, 10_000 * MIB, 512 * MIB), disk_id=1, folder="data")
    report = disk_report(DiskAccount(disk))
    assert report.HasField("refuses_puts")
    assert report.refuses_puts == refuses_puts


def test_isolated_gateway_sends_the_code_and_the_sentence():
    current = SimpleNamespace(nodes={"n1": NodeRecord(address="n1:1", status=ALIVE)}, shards={})
    detector = PartitionDetector()
    for now_ms in (0, LASTING_MS):
        detector.update({"n1:1": True}, current, now_ms, 0)
    sentence = "it cannot reach most storage nodes"
    assert detector.trailers() == {"x-flotta-cut-off": sentence, "x-flotta-cut-off-code": "isolated"}
    assert is_isolated(detector.trailers())
    detector.update({}, current, LASTING_MS + 1, 0)
    assert not any(detector.trailers().values())


def test_duplicate_after_an_attempt_in_doubt_is_no_duplicate():
    assert not duplicate_index(Status(code=Status.TIMEOUT, duplicate_index="email"))


def test_gateway_passes_a_duplicate_on():
    reply = replies.violated(Operation(), bytes([StepFailure.DUPLICATE]) + b"email", 1)
    status = status_of(failure_of_reply(reply, "n1:1", 1))
    assert duplicate_index(status) == "email"
    assert status.info.reason == "DUPLICATE_VALUE"


def test_unknown_kind_reaches_the_gateway():
    failure = failure_of_reply(replies.unknown_kind(Operation(kind=99)), "n1:1", 1)
    assert failure.code is KvCode.INVALID_ARGUMENT
    assert failure.unknown_kind


@pytest.mark.parametrize("problem", ["store_problem", "full_problem"])
def test_archive_with_a_problem_is_stalled(problem):
    assert ArchiveReport(place="/archive", begun_ms=0, **{problem: "x"}).is_stalled(0)
