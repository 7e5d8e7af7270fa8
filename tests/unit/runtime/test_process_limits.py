"""What a process says about its limits and its exit, and what it keeps to itself."""

import errno
import re

import pytest
from flotta_consensus.identity import IdentityError
from flotta_native import HostFailed
from flotta_runtime.config.settings_load import parse_args
from flotta_runtime.errors import DataLost, InvariantError, StartupError
from flotta_runtime.process.exit_reasons import DATA_LOST_REMEDY, REASON_CHARS_MAX, exit_reason
from flotta_runtime.process.limit_findings import (
    CpuQuota,
    PortUsage,
    ResourceSample,
    Usage,
    limit_findings,
    machine_memory_findings,
)
from flotta_runtime.process.resources import cpu_quotas, machine_memory, memory_stalled_s, thread_limits
from flotta_runtime.process.tasks import TaskFailed
from flotta_storage.calls import functions
from flotta_storage.settings import StorageSettings


@pytest.mark.parametrize(
    ("usage", "expected"),
    [
        ({"ports": {1: PortUsage(Usage(400, 512), 9)}}, []),
        ({"ports": {1: PortUsage(Usage(500, 512), 0)}}, [("connections-near-limit", False)]),
        ({"ports": {1: PortUsage(Usage(500, 512), 1)}}, [("connections-exhausted", True)]),
        ({"ports": {1: PortUsage(Usage(512, 512), 0)}}, [("connections-exhausted", True)]),
        ({"files": Usage(800, 1024), "memory": {"RLIMIT_AS": Usage(80, 100)}}, []),
        ({"files": Usage(1000, 1024)}, [("files-near-limit", True)]),
        ({"memory": {"RLIMIT_AS": Usage(95, 100)}}, [("memory-near-limit", False)]),
        ({"threads": [Usage(80, 100)], "memory_stalled_s": 1}, []),
        ({"threads": [Usage(95, 100), Usage(95, 9000)]}, [("threads-near-limit", True)]),
        ({"memory_stalled_s": 4}, [("memory-starved", False)]),
        ({"quotas": {"unit": CpuQuota(0.1, 1)}}, []),
        ({"quotas": {"unit": CpuQuota(2, 10)}}, [("cpu-quota-reached", False)]),
        ({"quotas": {"unit": CpuQuota(0.1, 9)}, "loop_waiting_s": 9}, [("cpu-throttled", True)]),
        ({"loop_running_s": 2, "loop_waiting_s": 8}, []),
        ({"loop_running_s": 9}, [("loop-saturated", False)]),
        ({"loop_running_s": 0.2, "loop_waiting_s": 8}, [("cpu-starved", False)]),
    ],
)
def test_limits(usage, expected):
    first = ResourceSample(0, ports={1: PortUsage(Usage(0, 512), 0)})
    findings = limit_findings([first, ResourceSample(5), ResourceSample(10, **usage)])
    assert [(finding.kind, finding.is_problem) for finding in findings] == expected


@pytest.mark.parametrize(
    ("available", "texts"),
    [
        ("MemAvailable: 102400 kB", ["is on a machine that has 100 MiB of 8.0 GiB of memory available"]),
        ("MemAvailable: 524288 kB", []),
        ("", []),
    ],
)
def test_low_memory_of_the_machine_blames_no_program(tmp_path, available, texts):
    meminfo = tmp_path / "meminfo"
    meminfo.write_text(f"MemTotal: 8388608 kB\nMemFree: 1024 kB\n{available}\n")
    assert [finding.text for finding in machine_memory_findings(machine_memory(meminfo))] == texts


def test_cpu_quotas_of_both_versions(tmp_path):
    files = {
        "v2/cpu.max": "50000 100000\n",
        "v2/cpu.stat": "nr_periods 40\nnr_throttled 30\n",
        "v2-free/cpu.max": "max 100000\n",
        "v1/cpu.cfs_quota_us": "1000\n",
        "v1/cpu.cfs_period_us": "100000\n",
        "v1-free/cpu.cfs_quota_us": "-1\n",
        "v1-free/cpu.cfs_period_us": "100000\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    assert cpu_quotas([tmp_path, *tmp_path.iterdir()]) == {
        str(tmp_path / "v2"): CpuQuota(0.5, 3),
        str(tmp_path / "v1"): CpuQuota(0.01, 0),
    }


def test_threads_and_memory_pressure_of_control_groups(tmp_path):
    for name, limit, stalled_us in (("slice", "max", 1), ("unit", "100", 2_500_000)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "pids.current").write_text("95\n")
        (tmp_path / name / "pids.max").write_text(f"{limit}\n")
        (tmp_path / name / "pressure").write_text(f"some avg10=0.00 total=9\nfull avg10=0.00 total={stalled_us}\n")
    folders = [tmp_path / "slice", tmp_path / "unit", tmp_path]
    assert thread_limits(folders) == [Usage(95, 100)]
    assert memory_stalled_s(folder / "pressure" for folder in folders) == 2.5


def test_exit_reason_has_no_user_data_or_secret():
    disk_error = TaskFailed("raft", RuntimeError("put b'card-4711': IO error: Read-only file system"))
    assert exit_reason(disk_error) == (
        "RuntimeError (Read-only file system); look for disk errors (dmesg), and mount the file system read-write; "
        "its log has the details"
    )
    broken = InvariantError("the shard's row b'card\\'4711' is missing")
    assert exit_reason(broken) == "InvariantError: the shard's row *** is missing; its log has the details"
    assert exit_reason(TaskFailed("hello", StartupError("hunter2 is refused")), ["", "hunter2"]) == "*** is refused"
    assert exit_reason(StartupError("\udcff" * 5_000)) == "?" * REASON_CHARS_MAX


def test_exit_reason_has_the_sentence_of_the_native_module():
    failure = TaskFailed("raft", HostFailed("this data directory is an older copy"))
    assert exit_reason(failure) == "HostFailed: this data directory is an older copy; its log has the details"


def test_exit_reason_has_only_the_place_of_a_foreign_error():
    def parse():
        raise ValueError("hunter2")

    def wrap():
        try:
            parse()
        except ValueError as error:
            raise InvariantError(f"bad row: {error}") from None

    for function, name in ((parse, "ValueError"), (wrap, "InvariantError")):
        with pytest.raises((ValueError, InvariantError)) as raised:
            function()
        place = rf"{function.__name__} \(test_process_limits.py:\d+\)"
        assert re.fullmatch(f"{name} in {place}; its log has the details", exit_reason(raised.value))


def test_exit_reason_names_the_file_and_the_remedy():
    denied = TaskFailed("raft", PermissionError(errno.EACCES, "Permission denied", "/data/raft"))
    assert exit_reason(denied).startswith("PermissionError (Permission denied) in /data/raft; check the owner")
    corrupt = TaskFailed("rows", Exception("Corruption: bad block of b'/users/7' in /data/rows/000012.sst"))
    assert exit_reason(corrupt) == "corrupt or missing data in 000012.sst; its log has the details"
    refusal = StartupError("the rows cannot be opened")
    refusal.__cause__ = corrupt
    assert exit_reason(refusal) == f"the rows cannot be opened; {DATA_LOST_REMEDY}"
    assert exit_reason(DataLost("the log is gone")) == f"the log is gone; {DATA_LOST_REMEDY}"


@pytest.mark.parametrize(
    ("error", "start"),
    [
        (RuntimeError("can't start new thread"), "it cannot start more threads; raise its limits on them (TasksMax"),
        (ModuleNotFoundError("hunter2", name="grpc"), "the module grpc cannot be imported; check the installation"),
        (OSError(errno.EDQUOT, "Disk quota exceeded", "/d"), "OSError (Disk quota exceeded) in /d; raise the disk"),
        (OSError("Too many open files in system"), "OSError (Too many open files in system); raise the machine's"),
    ],
)
def test_exit_reason_names_limits_of_the_system(error, start):
    assert exit_reason(ExceptionGroup("tasks", [error])).startswith(start)


def test_error_of_a_users_module_is_not_published(tmp_path, monkeypatch):
    (tmp_path / "leaky_functions.py").write_text("raise RuntimeError('bad password hunter2')")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(StartupError, match="hunter2") as refused:
        functions.load("leaky_functions", 100)
    expected = "functions: leaky_functions cannot be imported; its log has the details"
    assert exit_reason(refused.value) == expected


@pytest.mark.parametrize(
    ("form", "cause", "expected"),
    [
        ("{}; retry", ValueError("hunter2"), "rows; its log has the details"),
        ("{!r}", KeyError("hunter2"), "rows; its log has the details"),
        (
            "{.strerror}",
            OSError(errno.EIO, "hunter2: Broken pipe"),
            "rows: OSError (Broken pipe); its log has the details",
        ),
        ("{.strerror}; retry", OSError(errno.EPIPE, "Broken pipe", "hunter2"), "rows: Broken pipe; retry"),
        ("retry", ValueError("hunter2"), "rows: retry"),
    ],
)
def test_quoted_error_is_reduced_at_any_depth(form, cause, expected):
    inner = IdentityError("rows: " + form.format(cause))
    inner.__cause__ = cause
    outer = StartupError(str(inner))
    outer.__cause__ = inner
    assert exit_reason(outer) == expected


def test_credentials_in_urls_are_masked():
    error = StartupError("postgres://u:hun/t@er2@db/x and https://s3/b?Signature=hunter2 fail")
    assert exit_reason(error) == "postgres://***@db/x and https://s3/b?*** fail"


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        (["--memory-bytes", "lots", "--tokn=hunter2", "hunter2"], [["memory_bytes", "--tokn"]]),
        (["--memory-bytes", "lots", "--print-config"], []),
        (["--tls-mode", "maybe"], []),  # the token must not be sent with other TLS settings
        (["--tsl-ca-file", "ca.pem"], []),
        (["--node-id", "no name"], []),
    ],
)
def test_invalid_settings_are_named_if_the_process_can_still_report(flags, expected):
    reported = []
    with pytest.raises(SystemExit, match="2"):
        parse_args(StorageSettings, ["--internal-token", "t", *flags], lambda _, names: reported.append(names))
    assert reported == expected
