"""CPU quotas, with ordinary folders in place of the cgroup file systems."""

from __future__ import annotations

import pytest

from bench.commands import main
from bench.harness.cpu_quotas import find_quotas


def quotas_in(folder, mounts, own):
    (folder / "mounts").write_text(mounts)
    (folder / "own").write_text(own)
    return find_quotas(folder / "mounts", folder / "own")


def files_of(group):
    return {path.name: path.read_text() for path in group.iterdir()}


def test_version_1_creates_a_child_of_the_current_cgroup(tmp_path):
    (tmp_path / "cpu" / "job").mkdir(parents=True)
    (tmp_path / "cpuset").mkdir()
    mounts = f"cgroup {tmp_path}/cpuset cgroup rw,cpuset 0 0\ncgroup {tmp_path}/cpu cgroup rw,cpu,cpuacct 0 0\n"
    quotas = quotas_in(tmp_path, mounts, "2:cpuset:/\n1:cpu,cpuacct:/job\n0::/\n")
    quotas.limit(77, 0.1, 100_000)
    (group,) = (tmp_path / "cpu" / "job").iterdir()
    assert files_of(group) == {"cpu.cfs_period_us": "100000", "cpu.cfs_quota_us": "10000", "cgroup.procs": "77"}
    quotas.lift()
    assert files_of(group)["cpu.cfs_quota_us"] == "-1"


def test_version_2_uses_nearest_cgroup_with_controller_already_enabled(tmp_path):
    root = tmp_path / "unified"
    (root / "slice" / "job").mkdir(parents=True)
    for group in (root, root / "slice", root / "slice" / "job"):
        (group / "cgroup.subtree_control").write_text("cpuset memory")
    described = (f"cgroup2 {root} cgroup2 rw 0 0\n", "0::/slice/job\n")
    with pytest.raises(SystemExit, match="no writable cgroup offers the cpu controller"):
        quotas_in(tmp_path, *described)
    (root / "slice" / "cgroup.subtree_control").write_text("cpu memory")
    quotas = quotas_in(tmp_path, *described)
    quotas.limit(77, 0.1, 100_000)
    (group,) = (root / "slice").glob("flotta-bench-*")
    assert files_of(group) == {"cpu.max": "10000 100000", "cgroup.procs": "77"}
    quotas.lift()
    assert files_of(group)["cpu.max"] == "max"


@pytest.mark.parametrize("flags", ["--nodes 10", "--rounds 0", "--period-ms 5", "--period-ms 1001"])
def test_unusable_numbers_are_refused_before_anything_starts(flags):
    with pytest.raises(SystemExit) as exited:
        main(["scale-out", *flags.split()])
    assert exited.value.code == 2
