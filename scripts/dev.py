"""`make dev`: runs `flotta dev` from this checkout, after installing what is missing in the fastest way.

If nothing was built here and the packages of `make wheels` match these sources, they are installed. That takes seconds,
without a compiler or network. Otherwise everything is built, which takes minutes the first time. Uses only the standard
library, because it runs before anything is installed.

```
python3 scripts/dev.py [OPTION OF flotta dev]…
```
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
import venv
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from scripts.build import PACKAGES_STAMP, PYTHON, ROOT, VENV, BuildError, build, run, say, stamped
from version import native_version, version

PACKAGES = ROOT / "dist" / "wheels"
PIP = "pip-*.whl"
INSTALLED_STAMP = VENV / ".wheels"
"""Contains the version of the installed packages, if they came from PACKAGES."""


def are_of_these_sources(folder: Path) -> bool:
    """Whether a build would make the same packages."""
    wanted = (f"flotta-{version()}-*.whl", f"flotta_native-{native_version()}-*.whl", PIP)
    return all(any(folder.glob(name)) for name in wanted)


def install_packages(folder: Path) -> None:
    """Uses the pip among the packages, because installing Python's own first would double the time."""
    began = time.monotonic()
    venv.create(VENV)
    pip = next(folder.glob(PIP)) / "pip"
    options = ("--quiet", "--disable-pip-version-check", "--no-index", "--no-compile", "--find-links", folder)
    run(PYTHON, pip, "install", *options, f"flotta[server]=={version()}", "pip")
    INSTALLED_STAMP.write_text(version() + "\n")
    say(f"the packages of {folder.relative_to(ROOT)} are installed after {time.monotonic() - began:.0f} s")


def check_tools(*what: str) -> None:
    if subprocess.run([ROOT / "scripts" / "check_tools.sh", *what], check=False).returncode != 0:
        raise BuildError("install what is missing, then rerun the command")


def get_ready() -> None:
    if stamped(INSTALLED_STAMP) == version():
        return
    if not PACKAGES_STAMP.exists() and are_of_these_sources(PACKAGES):
        check_tools("python")
        try:
            install_packages(PACKAGES)
            return
        except BuildError as error:  # such as packages for another Python version or processor
            say(f"the packages of {PACKAGES.relative_to(ROOT)} do not fit this machine, so Flotta is built: {error}")
    INSTALLED_STAMP.unlink(missing_ok=True)
    check_tools()
    build("quick")


def main() -> None:
    try:
        get_ready()
    except OSError as error:
        sys.exit(f"error: {error}")
    program = VENV / "bin" / "flotta"
    os.execv(program, [str(program), "dev", *sys.argv[1:]])


if __name__ == "__main__":
    main()
