"""Is the simulator any good? Plant a known bug, run ordinary random seeds, count how many it takes to find it.

Each bug is a source patch under `planted/`, applied to a copy of the tree under build/planted; a patch that touches
Rust makes a new native module there, with a target folder that all patches share. Fails loudly if a patch no longer
applies, or if a bug is not found within its bound. A bug counts as found only if the seed or test that fails with the
patch passes without it: that is the control run.

The first lines of a patch say what it breaks: `# what` and, if it needs more than the usual, `# seeds: n`. After
`# mirrored`, only seeds with a second cluster count; after `# watched-splits`, only those with watches and reshards;
after `# cross-shard`, only those with transactions across shards; after `# lasting-fault`, only those with one.
A bug that no simulator can reach names the test that must fail with it: `# test: path::name`.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import shutil
import subprocess
import sys
import time
import zipfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
PATCHES = HERE / "planted"
CLUSTER_PATCHES = HERE / "planted_cluster"
LOCK_PATCHES = HERE / "planted_locks"
SDK_PATCHES = HERE / "planted_sdk"
NETWORK_PATCHES = HERE / "planted_network"
ARCHIVE_PATCHES = HERE / "planted_archive"
SPLIT_PATCHES = HERE / "planted_split"
GROWTH_PATCHES = HERE / "planted_growth"
COMMIT_PATCHES = HERE / "planted_commits"
PARTS = ("libs", "services", "clients/python", "native", "tests/harness", "tests/simulation")
PACKAGES = (
    "libs/proto", "libs/cluster", "libs/consensus", "libs/replica", "libs/embedded", "libs/runtime", "libs/backup",
    "services/storage", "services/coordinator", "services/gateway", "services/admin_api", "clients/python",
    "libs/backup", "services/admin_api",
)  # fmt: skip
SEEDS_MAX = 150


@dataclass(frozen=True, slots=True)
class Patch:
    path: Path
    what: str
    seeds_max: int
    flags: tuple[str, ...] = ()  # of the simulator
    test: str = ""

    @property
    def files(self) -> list[str]:
        return re.findall(r"^\+\+\+ b/(\S+)", self.path.read_text(), re.MULTILINE)

    @property
    def native(self) -> bool:
        return any(name.startswith("native/") for name in self.files)


@dataclass(frozen=True, slots=True)
class Found:
    """The seed that found a bug, after how many, and how it showed; `seeds` 0: it was not found."""

    seeds: int
    how: str
    seed: str = ""


def read_patches(names: list[str], folder: Path | None = None) -> list[Patch]:
    patches = []
    for path in sorted((folder or PATCHES).glob("*.patch")):
        if names and path.stem not in names:
            continue
        head = [line[1:].strip() for line in path.read_text().splitlines() if line.startswith("#")]
        if not head:
            raise SystemExit(f"{path.name} does not say in its first line what it breaks")
        limits = [int(line.removeprefix("seeds:")) for line in head if line.startswith("seeds:")]
        flags = tuple(
            f"--{flag}" for flag in ("mirrored", "watched-splits", "cross-shard", "lasting-fault") if flag in head
        )
        test = next((line.removeprefix("test:").strip() for line in head if line.startswith("test:")), "")
        patches.append(Patch(path, head[0], limits[0] if limits else SEEDS_MAX, flags, test))
    if not patches or (names and len(patches) != len(names)):
        raise SystemExit(f"there are no such patches: {names or PATCHES}")
    return patches


def sample_patches(patches: Sequence[Patch], count: int, seed: int) -> list[Patch]:
    return random.Random(seed).sample(patches, min(count, len(patches)))


class Garden:
    """A copy of the tree to plant bugs in. `site` exists only while a native bug is planted; at all other times the
    installed native module is used."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.tree = folder / "tree"
        self.site = folder / "site"

    def dig(self, *, native: bool = True) -> None:
        """A fresh copy; the target folder of earlier runs stays, since a cold build takes minutes. Without `native`
        only Python bugs can be planted."""
        shutil.rmtree(self.tree, ignore_errors=True)
        shutil.rmtree(self.site, ignore_errors=True)  # of an earlier run
        ignore = shutil.ignore_patterns("target", ".mypy_cache", ".ruff_cache")
        for part in PARTS:
            # Python files keep their times, so their bytecode stays valid. Rust files must look new to Cargo, because
            # the target folder may hold the last planted bug.
            copy = shutil.copy if part == "native" else shutil.copy2
            if native or part != "native":
                shutil.copytree(ROOT / part, self.tree / part, ignore=ignore, copy_function=copy)

    def build(self) -> None:
        """The tree's native module, into `site`."""
        # A copy of the libraries of `make build`. Sharing its target folder could leave a bug in the real module.
        libraries, target = ROOT / "native/target/quick", self.folder / "target"
        if libraries.exists() and not (target / "quick").exists():
            shutil.copytree(libraries, target / "quick", ignore=shutil.ignore_patterns("*flotta*"))
        wheels = self.folder / "wheels"
        shutil.rmtree(wheels, ignore_errors=True)
        command = [
            str(Path(sys.executable).with_name("maturin")), "build", "--quiet", "--profile", "quick", "--locked",
            "--manifest-path", str(self.tree / "native/Cargo.toml"), "--interpreter", sys.executable,
            "--out", str(wheels),
        ]  # fmt: skip
        environment = {**os.environ, "CARGO_TARGET_DIR": str(target)}
        done = subprocess.run(command, env=environment, capture_output=True, text=True)
        if done.returncode:
            raise SystemExit(f"the native module does not build:\n{done.stderr[-4000:]}")
        shutil.rmtree(self.site, ignore_errors=True)
        (wheel,) = wheels.glob("*.whl")
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(self.site)

    def plant(self, patch: Patch) -> None:
        self._patch(patch, [])
        if patch.native:
            self.build()

    def weed(self, patch: Patch) -> None:
        self._patch(patch, ["--reverse"])
        if patch.native:
            shutil.rmtree(self.site)

    def _patch(self, patch: Patch, flags: list[str]) -> None:
        command = ["patch", "--strip=1", "--forward", "--fuzz=0", "--no-backup-if-mismatch", *flags]
        if flags:
            command.remove("--forward")
        done = subprocess.run(command, cwd=self.tree, input=patch.path.read_text(), capture_output=True, text=True)
        if done.returncode:
            raise SystemExit(f"{patch.path.name} no longer applies; make it anew:\n{done.stdout}{done.stderr}")
        # Python would trust stale bytecode after a change of equal size within one second.
        for source in (self.tree / name for name in patch.files):
            for bytecode in source.parent.glob(f"__pycache__/{source.stem}.*.pyc"):
                bytecode.unlink()

    def _python(self, arguments: Sequence[str]) -> subprocess.CompletedProcess[str]:
        paths = [self.site, *(self.tree / package for package in PACKAGES)]
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, paths))}
        return subprocess.run([sys.executable, *arguments], env=environment, capture_output=True, text=True)

    def run_test(self, test: str) -> Found:
        done = self._python(["-m", "pytest", "-q", "-p", "no:cacheprovider", str(ROOT / test)])
        if done.returncode not in (0, 1):
            raise SystemExit(f"{test} did not run:\n{done.stdout[-2000:]}{done.stderr[-4000:]}")
        errors = [line[1:].strip() for line in done.stdout.splitlines() if line.startswith("E ")]
        return Found(1, errors[0]) if done.returncode else Found(0, "")

    def run(self, seeds: int, base: int, flags: Sequence[str]) -> Found:
        """Ordinary random seeds until one fails."""
        command = [
            str(self.tree / "tests/simulation/run.py"), "--no-corpus", "--first-failure",
            "--seeds", str(seeds), "--base", str(base), *flags,
        ]  # fmt: skip
        done = self._python(command)
        lines = [line for line in done.stdout.splitlines() if line.startswith("seed ")]
        if not lines or done.returncode not in (0, 1):
            raise SystemExit(f"the simulator did not run:\n{done.stdout[-2000:]}{done.stderr[-4000:]}")
        seed, _, verdict = lines[-1].removeprefix("seed ").partition(": ")
        return Found(0, "") if verdict.startswith("ok ") else Found(len(lines), verdict, seed)


def check_patch(garden: Garden, patch: Patch, base: int, flags: Sequence[str]) -> bool:
    """Prints the outcome, and returns whether the bug was found."""
    began = time.monotonic()
    flags = [*flags, *patch.flags]
    garden.plant(patch)
    failure = garden.run_test(patch.test) if patch.test else garden.run(patch.seeds_max, base, flags)
    garden.weed(patch)
    if not failure.seeds:
        tried = patch.test or f"{patch.seeds_max} seeds"
        print(f"{patch.path.stem}: NOT FOUND in {tried} ({time.monotonic() - began:.0f} s)", flush=True)
        return False
    control = garden.run_test(patch.test) if patch.test else garden.run(1, int(failure.seed), flags)
    if control.seeds:
        print(f"{patch.path.stem}: CONTROL FAILED: {patch.test or f'seed {failure.seed}'} also fails without the patch")
        print(f"    {control.how[:200]}", flush=True)
        return False
    finder = patch.test or f"seed number {failure.seeds}, {failure.seed}"
    print(f"{patch.path.stem}: found by {finder} ({time.monotonic() - began:.0f} s)")
    print(f"    {patch.what}\n    {failure.how[:200]}", flush=True)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="patches to plant, without .patch (default: all)")
    parser.add_argument("--base", type=int, help="the first seed (default: from the time of day)")
    parser.add_argument("--sample", type=int, help="plant at most this many patches, chosen by the first seed")
    parser.add_argument("--folder", type=Path, default=ROOT / "build/planted", help="where to work")
    parser.add_argument("--cluster", action="store_true", help="the bugs for the simulator of whole clusters")
    parser.add_argument("--locks", action="store_true", help="the bugs for the simulator of lock clients")
    parser.add_argument("--network", action="store_true", help="the bugs for the simulator of network faults")
    parser.add_argument("--sdk", action="store_true", help="the bugs for the simulator of the SDK's transport")
    parser.add_argument("--archive", action="store_true", help="the bugs for the simulator of archives")
    parser.add_argument("--split", action="store_true", help="the bugs for the simulator of splits")
    parser.add_argument("--growth", action="store_true", help="the bugs for the simulator of growing tables")
    parser.add_argument("--commits", action="store_true", help="the bugs for the simulator of commits across shards")
    options = parser.parse_args()
    if options.sample is not None and options.sample < 1:
        parser.error("--sample must be at least 1")
    base = options.base if options.base is not None else int(time.time() * 1_000) % (1 << 40)
    folder, flags = (CLUSTER_PATCHES, ["--cluster"]) if options.cluster else (PATCHES, [])
    if options.locks:
        folder, flags = LOCK_PATCHES, ["--locks"]
    if options.network:
        folder, flags = NETWORK_PATCHES, ["--network"]
    if options.sdk:
        folder, flags = SDK_PATCHES, ["--sdk"]
    if options.archive:
        folder, flags = ARCHIVE_PATCHES, ["--archive"]
    if options.split:
        folder, flags = SPLIT_PATCHES, ["--split"]
    if options.growth:
        folder, flags = GROWTH_PATCHES, ["--growth"]
    if options.commits:
        folder, flags = COMMIT_PATCHES, ["--commits"]
    patches = read_patches(options.names, folder)
    if options.sample:
        patches = sample_patches(patches, options.sample, base)
    garden = Garden(options.folder.resolve())
    print(f"copying the tree; seeds from {base} on", flush=True)
    garden.dig(native=any(patch.native for patch in patches))
    missed = [patch.path.stem for patch in patches if not check_patch(garden, patch, base, flags)]
    if missed:
        print("reproduce with: .venv/bin/python tests/simulation/planted.py", *flags, "--base", base, *missed)
    print(f"{len(patches) - len(missed)} of {len(patches)} planted bugs found")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
