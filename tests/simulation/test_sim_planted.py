"""The planted bugs still fit the tree. Whether the simulators find them all takes minutes: `make sim-planted` and
`make sim-cluster-planted`. One that shows at once is found here."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import planted
import pytest
from ruff import find_ruff_bin

PATCHES = planted.read_patches([])
CLUSTER_PATCHES = planted.read_patches([], planted.CLUSTER_PATCHES)
ALL_PATCHES = [patch for folder in sorted(planted.HERE.glob("planted*/")) for patch in planted.read_patches([], folder)]


@pytest.mark.system
@pytest.mark.parametrize(
    "patch",
    ALL_PATCHES,
    ids=lambda patch: patch.path.stem,
)
def test_every_patch_applies_and_leaves_valid_sources(patch: planted.Patch, tmp_path: Path) -> None:
    text = patch.path.read_text()
    touched = patch.files
    for name in touched:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(planted.ROOT / name, tmp_path / name)
    command = ["patch", "--strip=1", "--forward", "--fuzz=0"]
    done = subprocess.run(command, cwd=tmp_path, input=text, capture_output=True, text=True)
    assert done.returncode == 0, f"make {patch.path.name} anew: {done.stdout}{done.stderr}"
    assert len(patch.what) > 20
    sources = [name for name in touched if name.endswith(".py")]
    ruff = [find_ruff_bin(), "check", "--isolated", "--no-cache", "--select", "F821", *sources]
    if sources:
        checked = subprocess.run(ruff, cwd=tmp_path, capture_output=True, text=True)
        assert checked.returncode == 0, f"{patch.path.name} plants more than its bug: {checked.stdout}"


def test_the_bugs_that_must_be_there_are() -> None:
    names = {patch.path.stem for patch in PATCHES}
    assert names >= {
        "skip-fsync-before-vote",
        "ack-before-quorum",
        "read-without-barrier",
        "apply-twice-after-restart",
        "accept-stale-epoch",
        "resurrect-overwritten-tail",
        "kept-back-is-overtaken",
        "fill-up-older-logs",
    }

    assert {patch.path.stem for patch in CLUSTER_PATCHES} >= {
        "two-replicas-on-one-node",
        "move-without-epoch",
        "retry-unknown-writes",
        "quorum-of-half",
        "starts-shown-too-early",
        "starts-known-in-memory",
        "equal-starts-pass",
        "clones-displace-originals",
    }


@pytest.mark.system
@pytest.mark.timeout(240)
def test_a_bug_of_a_cluster_is_found(tmp_path: Path) -> None:
    garden = planted.Garden(tmp_path)
    garden.dig(native=False)
    (patch,) = planted.read_patches(["move-without-epoch"], planted.CLUSTER_PATCHES)
    garden.plant(patch)
    assert garden.run(12, 1, ["--cluster"]).seeds, "it was not found"
    garden.weed(patch)


@pytest.mark.system
@pytest.mark.timeout(240)
def test_a_bug_of_the_lock_client_is_found(tmp_path: Path) -> None:
    garden = planted.Garden(tmp_path)
    garden.dig(native=False)
    (patch,) = planted.read_patches(["new-locks-delay-heartbeats"], planted.LOCK_PATCHES)
    garden.plant(patch)
    assert "without any fault" in garden.run(12, 4, ["--locks"]).how


def test_a_patch_says_what_it_breaks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(planted, "PATCHES", tmp_path)
    with pytest.raises(SystemExit, match="no such patches"):
        planted.read_patches([])
    (tmp_path / "odd.patch").write_text("--- a/x\n+++ b/native/x\n")
    with pytest.raises(SystemExit, match="does not say"):
        planted.read_patches([])
    (tmp_path / "odd.patch").write_text("# Breaks it.\n# seeds: 7\n--- a/x\n+++ b/native/x\n")
    (patch,) = planted.read_patches(["odd"])
    assert (patch.what, patch.seeds_max, patch.native) == ("Breaks it.", 7, True)
