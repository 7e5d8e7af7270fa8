"""Builds Flotta in the virtual environment: installs the Python packages, and compiles the native half in parallel.

    python3 scripts/build.py              for this machine and for tests: compiles quickly
    python3 scripts/build.py --release    for releases and benchmarks: compiles longer, runs faster

Unchanged parts are not built again, and a release build is used for all purposes. No tracked file is changed.
A native module that any checkout has compiled before comes from `native_cache.py`.
It uses only the standard library, because it runs before anything is installed.
"""

from __future__ import annotations

import argparse
import ast
import contextlib
import functools
import os
import re
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from native.build_backend import copy_crate
from scripts import native_cache
from scripts.generate import sync_client
from scripts.rust_toolchain import ensure_rust
from version import digest, native_version

ROOT = Path(__file__).resolve().parents[1]
VENV = ROOT / ".venv"
PYTHON = VENV / "bin" / "python"
MANIFEST = ROOT / "build" / "crate" / "Cargo.toml"  # of the copy that has the version
WHEELS = {"release": ROOT / "build" / "native", "quick": ROOT / "build" / "native-quick"}
PACKAGES_STAMP, NATIVE_STAMP = VENV / ".packages", VENV / ".native"
PROGRESS_EVERY_S = 10
UV_FLAGS = {"cert": "--cert", "find-links": "--find-links", "index-url": "--default-index"}
IRRELEVANT_PIP_SETTINGS = {
    *("break-system-packages", "cache-dir", "compile", "default-timeout", "disable-pip-version-check", "no-cache-dir"),
    *("progress-bar", "quiet", "require-virtualenv", "retries", "root-user-action", "timeout"),
}


class BuildError(OSError):
    """The text is the whole message for the terminal."""


def package_sources() -> list[Path]:
    """Files that require a new installation when they change. Other sources are used from the checkout."""
    return [
        *(ROOT / "proto").rglob("*.proto"),
        *(ROOT / n for n in ("hatch_build.py", "version.py", "pyproject.toml", "constraints.txt")),
    ]


def stamped(path: Path) -> str:
    return path.read_text().strip() if path.exists() else ""


def run(*words: str | Path) -> str:
    done = subprocess.run([str(word) for word in words], cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise BuildError(f"{' '.join(str(word) for word in words)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def pip(*words: str | Path) -> None:
    run(PYTHON, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile", *words)


def uv_options(pip_config: str) -> list[str] | None:
    """Translates the output of `pip config list`, because uv does not read pip's settings. None if uv would ignore one
    that matters, or would show a password in the process list."""
    settings: dict[str, str] = {}
    for section in ("global", "install", ":env:"):  # later ones take precedence
        settings.update(re.findall(rf"^{section}\.([\w-]+)=(.*)$", pip_config, re.MULTILINE))
    options = []
    for name in sorted(settings.keys() - IRRELEVANT_PIP_SETTINGS):
        value = ast.literal_eval(settings[name])
        if name not in UV_FLAGS or "@" in value:
            return None
        options += [f"{UV_FLAGS[name]}={item}" for item in (value.split() if name == "find-links" else [value])]
    return options


@functools.cache
def pip_config() -> str:
    """Overrides the setting `quiet`, with which pip would list nothing."""
    return run("env", "PIP_QUIET=0", PYTHON, "-m", "pip", "config", "list")


def install(*words: str | Path) -> None:
    """Prefers uv, because pip would take a minute of CPU time from the compiler."""
    if (options := uv_options(pip_config())) is not None:
        try:
            run(VENV / "bin" / "uv", "pip", "install", "--quiet", "--no-config", "--python", PYTHON, *options, *words)
            return
        except BuildError as error:
            say(f"installing with pip, because {error}")
    pip(*words)


def say(text: str) -> None:
    print(f"    {text}", flush=True)


class Native:
    """Compiles the native half with maturin, in a separate process."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._began = time.monotonic()
        self._compiled = 0
        self._said: list[str] = []
        self._over = threading.Event()
        self.libraries_done = threading.Event()
        self._total = self._crates()
        WHEELS[kind].mkdir(parents=True, exist_ok=True)
        command = [
            *(VENV / "bin" / "maturin", "build", "--profile", kind, "--locked", "--manifest-path", MANIFEST),
            *("--interpreter", PYTHON, "--out", WHEELS[kind]),
        ]
        self._process = subprocess.Popen(
            [str(word) for word in command],
            cwd=ROOT,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        self._threads = [threading.Thread(target=work, daemon=True) for work in (self._read, self._report_progress)]
        for thread in self._threads:
            thread.start()

    @staticmethod
    def _crates() -> int:
        """The number of crates that a first build compiles."""
        words = ["cargo", "tree", "--locked", "--manifest-path", str(MANIFEST), "--edges", "normal,build"]
        done = subprocess.run([*words, "--prefix", "none"], cwd=ROOT, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise BuildError(f"cargo cannot read the dependencies of the native extension:\n{done.stderr}")
        return len({line.removesuffix(" (*)") for line in done.stdout.splitlines() if line})

    def _read(self) -> None:
        if self._process.stdout is not None:
            for line in self._process.stdout:
                self._said.append(line)
                self._compiled += line.lstrip().startswith("Compiling ")
                if "Compiling flotta-native" in line:
                    self.libraries_done.set()
        self.libraries_done.set()

    def _report_progress(self) -> None:
        while not self._over.wait(PROGRESS_EVERY_S):
            say(f"native half: {self._compiled} of {self._total} crates begun, {self._seconds()} s")

    def _seconds(self) -> int:
        return round(time.monotonic() - self._began)

    def stop(self) -> None:
        """Also stops cargo and its compilers."""
        self._over.set()
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGTERM)
        self._process.wait()

    def finish(self) -> None:
        """Wait for the compiler, and install the result."""
        code = self._process.wait()
        self._over.set()
        for thread in self._threads:
            thread.join()
        if code != 0:
            raise BuildError(f"the native extension does not compile:\n{''.join(self._said[-60:])}")
        install("--no-deps", "--force-reinstall", *WHEELS[self._kind].glob("*.whl"))
        say(f"native extension: compiled and installed after {self._seconds()} s")


def install_packages() -> None:
    began = time.monotonic()
    install("--upgrade", "pip")
    install("--requirement", "constraints.txt")
    install("--no-build-isolation", "--no-deps", "--editable", ".")
    # Processes that tests start in any folder import `tests` and `scripts`.
    site_packages = run(PYTHON, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))").strip()
    Path(site_packages, "checkout.pth").write_text(f"{ROOT}\n")
    say(f"Python packages: installed after {time.monotonic() - began:.0f} s")


def compile_bytecode() -> None:
    """Shortens the first start. A source with a syntax error is reported, but does not fail the build."""
    run(PYTHON, "-c", "import click, fastapi, grpc.aio, jinja2, prometheus_client, structlog, uvicorn")
    subprocess.run([PYTHON, "-m", "compileall", "-q", "libs", "services", "clients/python"], cwd=ROOT, check=False)


def install_build_tools(*more: str) -> None:
    if not PYTHON.exists():
        run(sys.executable, "-m", "venv", VENV)
    pip("--constraint", "constraints.txt", "maturin", "uv", *more)


def cache_entry(kind: str, native: str) -> Path | None:
    folder = native_cache.cache_folder(os.environ)
    if folder is None:
        return None
    return folder / native_cache.entry_name(kind, native, os.environ)


def install_from_cache(entry: Path | None, kind: str) -> bool:
    if entry is None or not native_cache.fetch(entry, WHEELS[kind]):
        return False
    if not (VENV / "bin" / "uv").exists():
        install_build_tools()
    install("--no-deps", "--force-reinstall", *WHEELS[kind].glob("*.whl"))
    say(f"native extension: installed from {entry}")
    return True


def add_to_cache(entry: Path | None, kind: str) -> None:
    """The build has succeeded, so a home directory that is read-only or full is only reported."""
    if entry is None:
        return
    try:
        native_cache.store(entry, next(WHEELS[kind].glob("*.whl")))
    except OSError as error:
        say(f"native extension: not cached, because {error}")


def start_compiling(kind: str) -> Native:
    os.environ.update(ensure_rust(PYTHON, lambda: install_build_tools("puccinialin")))
    os.environ.setdefault("CARGO_TARGET_DIR", str(ROOT / "native" / "target"))
    copy_crate(MANIFEST.parent)
    with ThreadPoolExecutor() as pool:  # compile a first library until maturin is installed
        options = ("--profile", kind, "--locked", "--manifest-path", MANIFEST, "--package", "protobuf")
        library = pool.submit(run, "cargo", "build", *options)
        install_build_tools()
        library.result()
    return Native(kind)


def build(kind: str) -> None:
    sync_client.generate()
    native = native_version()
    packages = f"{digest(package_sources())} {native}"  # their metadata requires the native version
    packages_due = stamped(PACKAGES_STAMP) != packages or not PYTHON.exists()
    native_due = stamped(NATIVE_STAMP) not in {f"release {native}", f"{kind} {native}"}
    if not any(list(WHEELS[usable].glob("*.whl")) for usable in {kind, "release"}):
        native_due = True  # images and other environments install the wheel
    entry = cache_entry(kind, native)
    compiling: Native | None = None
    try:
        if native_due:
            NATIVE_STAMP.unlink(missing_ok=True)
            for old in (ROOT / "build").glob("native*/*.whl"):  # pip would prefer an old hash to a plain version
                old.unlink()
            if not install_from_cache(entry, kind):
                compiling = start_compiling(kind)
        if packages_due:
            if compiling is None:
                install_build_tools()
            PACKAGES_STAMP.unlink(missing_ok=True)
            install_packages()
            PACKAGES_STAMP.write_text(packages + "\n")
        if compiling is not None:
            compiling.libraries_done.wait()  # the last crate begins on a single core
        if native_due:
            compile_bytecode()
        if compiling is not None:
            compiling.finish()
            if native_version() == native:  # a source that was saved meanwhile may be in the wheel
                add_to_cache(entry, kind)
        if native_due:
            NATIVE_STAMP.write_text(f"{kind} {native}\n")
    except BaseException:
        if compiling is not None:
            compiling.stop()
        raise


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", action="store_true", help="compile the native extension for a release")
    chosen = parser.parse_args()
    try:
        build("release" if chosen.release else "quick")
    except OSError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
