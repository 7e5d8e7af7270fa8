"""An environment with Django 6 and this checkout's SDK. Django 6 needs a newer Python than the project does."""

from __future__ import annotations

import os
import subprocess
import sys
import tomllib
from pathlib import Path

from scripts.build import pip_config, uv_options

ROOT = Path(__file__).resolve().parents[3]
DJANGO_6 = "django==6.1.4"


def install_django_6(folder: Path) -> Path:
    """Returns the environment's Python."""
    project, python = tomllib.loads((ROOT / "pyproject.toml").read_text()), folder / "venv" / "bin" / "python"
    subprocess.run([_find_python(folder), "-m", "venv", "--without-pip", folder / "venv"], check=True)
    pins = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("Django==")]
    (folder / "pins.txt").write_text("\n".join(pins))
    installer = ["pip", "--python", str(python), "install", "--no-compile"]
    if (options := uv_options(pip_config())) is not None:
        installer = ["uv", "pip", "install", "--no-config", "--python", str(python), *options]
    packages = ["--constraint", folder / "pins.txt", DJANGO_6, "opentelemetry-sdk", *project["project"]["dependencies"]]
    subprocess.run([sys.executable, "-m", *installer, "--quiet", *packages], check=True)
    (site,) = folder.glob("venv/lib/python3*/site-packages")
    sources = [Path(package).parent for package in project["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"]]
    (site / "flotta.pth").write_text("\n".join(str(ROOT / source) for source in sources))
    return python


def _find_python(folder: Path) -> Path:
    if sys.version_info.minor >= 12:
        return Path(sys.executable)
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
    if installed := sorted(pyenv.glob("versions/3.1[234].*/bin/python")):
        return installed[0]
    create = ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix", str(folder / "conda")]
    subprocess.run([*create, "python=3.12"], check=True)
    return folder / "conda" / "bin" / "python"
