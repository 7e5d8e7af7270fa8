"""Mutation testing for the simulators: plants a known bug, and runs seeds until one finds it.

Each bug is a patch in a world's `planted/`, applied to a copy of the sources. A patch that touches Rust builds a native
module there. A bug counts as found only if the seed or test that fails with the patch passes without it: that is the
control run.

A patch starts with a comment line that says what it breaks. These lines may follow:

    # seeds: 500          the limit, instead of SEEDS_MAX
    # mirrored            one of the world's seed filters
    # test: path::name    the test that must fail, for a bug that no simulator can reach
"""

from __future__ import annotations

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

ROOT = Path(__file__).resolve().parents[2]
PARTS = ("libs", "services", "clients/python")
NATIVE_PARTS = ("native", "proto", "scripts/generate")
PACKAGES = ("libs/*", "services/*", "clients/python")
FOUND_BY = "found_by.txt"  # beside the patches: the name of a bug and a seed that found it, on each line
SEEDS_MAX = 150


@dataclass(frozen=True, slots=True)
class Patch:
    path: Path
    what: str
    seeds_max: int
    seed_filter: str = ""
    test: str = ""
    recorded_seed: int | None = None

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
    seed: int = 0


def read_recorded_seeds(folder: Path) -> dict[str, int]:
    path = folder / FOUND_BY
    lines = path.read_text().splitlines() if path.exists() else []
    return {name: int(seed) for name, seed in map(str.split, lines)}


def record_seed(patch: Patch, seed: int) -> None:
    seeds = read_recorded_seeds(patch.path.parent) | {patch.path.stem: seed}
    patch.path.with_name(FOUND_BY).write_text("".join(f"{name} {seeds[name]}\n" for name in sorted(seeds)))


def read_patches(folder: Path, names: Sequence[str] = ()) -> list[Patch]:
    paths = {path.stem: path for path in sorted(folder.glob("*.patch"))}
    if (unknown := [name for name in names if name not in paths]) or not paths:
        raise SystemExit(f"there are no such patches in {folder}: {' '.join(unknown) or '*.patch'}")
    recorded = read_recorded_seeds(folder)
    patches = []
    for name in names or paths:
        head = [line[1:].strip() for line in paths[name].read_text().splitlines() if line.startswith("#")]
        if not head:
            raise SystemExit(f"{name}.patch does not say in its first line what it breaks")
        limit = next((int(line.removeprefix("seeds:")) for line in head if line.startswith("seeds:")), SEEDS_MAX)
        seed_filter = next((line for line in head[1:] if re.fullmatch("[a-z-]+", line)), "")
        test = next((line.removeprefix("test:").strip() for line in head if line.startswith("test:")), "")
        patches.append(Patch(paths[name], head[0], limit, seed_filter, test, recorded.get(name)))
    return patches


def sample_patches(patches: Sequence[Patch], count: int, seed: int) -> list[Patch]:
    return random.Random(seed).sample(patches, min(count, len(patches)))


class PatchedTree:
    """A copy of the tree to plant bugs in. `site` exists only while a native bug is planted; at all other times the
    installed native module is used."""

    def __init__(self, folder: Path, world: str) -> None:
        self.world = world
        self.folder = folder
        self.root = folder / "tree"
        self.site = folder / "site"
        self.simulator = ROOT / "tests/simulation/run.py"
        self._controls: dict[int, Found] = {}

    def copy_sources(self, *, native: bool = True) -> None:
        """A fresh copy; the target folder of earlier runs stays, since a cold build takes minutes. Without `native`
        only Python bugs can be planted."""
        shutil.rmtree(self.root, ignore_errors=True)
        shutil.rmtree(self.site, ignore_errors=True)  # of an earlier run
        ignore = shutil.ignore_patterns("target", ".mypy_cache", ".ruff_cache")
        parts = (*PARTS, *NATIVE_PARTS) if native else PARTS
        for part in parts:
            # Python files keep their times, so their bytecode stays valid. Rust files must look new to Cargo, because
            # the target folder may hold the last planted bug.
            copy = shutil.copy if part == "native" else shutil.copy2
            shutil.copytree(ROOT / part, self.root / part, ignore=ignore, copy_function=copy)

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
            "--manifest-path", str(self.root / "native/Cargo.toml"), "--interpreter", sys.executable,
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

    def apply(self, patch: Patch) -> None:
        self._patch(patch, [])
        if patch.native:
            self.build()

    def revert(self, patch: Patch) -> None:
        self._patch(patch, ["--reverse"])
        if patch.native:
            shutil.rmtree(self.site)

    def _patch(self, patch: Patch, flags: list[str]) -> None:
        command = ["patch", "--strip=1", "--forward", "--fuzz=0", "--no-backup-if-mismatch", *flags]
        if flags:
            command.remove("--forward")
        done = subprocess.run(command, cwd=self.root, input=patch.path.read_text(), capture_output=True, text=True)
        if done.returncode:
            raise SystemExit(f"{patch.path.name} no longer applies; regenerate it:\n{done.stdout}{done.stderr}")
        # Python would trust stale bytecode after a change of equal size within one second.
        for source in (self.root / name for name in patch.files):
            for bytecode in source.parent.glob(f"__pycache__/{source.stem}.*.pyc"):
                bytecode.unlink()

    def _python(self, arguments: Sequence[str]) -> subprocess.CompletedProcess[str]:
        paths = [self.site, *(path for pattern in PACKAGES for path in self.root.glob(pattern))]
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, paths))}
        return subprocess.run([sys.executable, *arguments], env=environment, capture_output=True, text=True)

    def run_test(self, test: str) -> Found:
        done = self._python(["-m", "pytest", "-q", "-p", "no:cacheprovider", str(ROOT / test)])
        if done.returncode not in (0, 1):
            raise SystemExit(f"{test} did not run:\n{done.stdout[-2000:]}{done.stderr[-4000:]}")
        errors = [line[1:].strip() for line in done.stdout.splitlines() if line.startswith("E ")]
        return Found(1, errors[0]) if done.returncode else Found(0, "")

    def run(self, seeds: int, base: int, seed_filter: str = "") -> Found:
        """Ordinary random seeds until one fails."""
        command = [
            str(self.simulator), "--no-corpus", "--first-failure",
            "--world", self.world, "--seeds", str(seeds), "--base", str(base), "--filter", seed_filter,
        ]  # fmt: skip
        done = self._python(command)
        lines = [line for line in done.stdout.splitlines() if line.startswith("seed ")]
        if not lines or done.returncode not in (0, 1):
            raise SystemExit(f"the simulator did not run:\n{done.stdout[-2000:]}{done.stderr[-4000:]}")
        seed, _, verdict = lines[-1].removeprefix("seed ").partition(": ")
        return Found(0, "") if verdict.startswith("ok ") else Found(len(lines), verdict, int(seed))

    def search(self, patch: Patch, base: int) -> Found:
        """Tries the recorded seed first. Any change to the code can make it miss the bug, so fresh seeds follow."""
        if patch.test:
            return self.run_test(patch.test)
        if patch.recorded_seed is not None and (failure := self.run(1, patch.recorded_seed)).seeds:
            return failure
        return self.run(patch.seeds_max, base, patch.seed_filter)

    def run_control(self, seed: int) -> Found:
        """No patch may be applied. Bugs that the same seed finds share one run."""
        if seed not in self._controls:
            self._controls[seed] = self.run(1, seed)
        return self._controls[seed]


def check_patch(tree: PatchedTree, patch: Patch, base: int, *, record: bool = False) -> bool:
    """Prints the outcome, and returns whether the bug was found."""
    began = time.monotonic()
    tree.apply(patch)
    failure = tree.search(patch, base)
    tree.revert(patch)
    if not failure.seeds:
        tried = patch.test or f"{patch.seeds_max} seeds"
        print(f"{patch.path.stem}: NOT FOUND in {tried} ({time.monotonic() - began:.0f} s)", flush=True)
        return False
    control = tree.run_test(patch.test) if patch.test else tree.run_control(failure.seed)
    if control.seeds:
        print(f"{patch.path.stem}: CONTROL FAILED: {patch.test or f'seed {failure.seed}'} also fails without the patch")
        print(f"    {control.how[:200]}", flush=True)
        return False
    if record and not patch.test:
        record_seed(patch, failure.seed)
    which = "its recorded seed" if failure.seed == patch.recorded_seed else f"seed number {failure.seeds}"
    finder = patch.test or f"{which}, {failure.seed}"
    print(f"{patch.path.stem}: found by {finder} ({time.monotonic() - began:.0f} s)")
    print(f"    {patch.what}\n    {failure.how[:200]}", flush=True)
    return True
