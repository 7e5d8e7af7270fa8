"""The build backend for a checkout: runs maturin in a copy of the crate that has the version of ../version.py.

maturin reads versions only from tracked files. The copy also has the generated code. An sdist is made from it, so it
needs only maturin.
"""

from __future__ import annotations

import contextlib
import importlib
import os
import runpy
import shutil
import sys
import tempfile
from pathlib import Path

CRATE = Path(__file__).resolve().parent


def copy_crate(destination: Path) -> None:
    """The copy needs nothing outside its folder."""
    versions = runpy.run_path(str(CRATE.parent / "version.py"))
    shutil.rmtree(destination, ignore_errors=True)
    for source in [*versions["native_sources"](), CRATE / "README.md"]:
        copy = destination / source.relative_to(CRATE)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(source, copy)
    (destination / "generated").mkdir()
    for name, text in versions["generated_rust"]().items():
        (destination / "generated" / name).write_text(text, "utf-8")
    shutil.copy2(CRATE.parent / "LICENSE", destination)
    project = (CRATE / "pyproject.toml").read_text("utf-8")
    project = project.replace('dynamic = ["version"]', f'version = "{versions["native_version"]()}"')
    project = project.replace('"build_backend"\nbackend-path = ["."]', '"maturin"')
    (destination / "pyproject.toml").write_text(project, "utf-8")


def _build(hook: str, output: str, config_settings: object) -> str:
    output = os.path.abspath(output)
    os.environ["CARGO_TARGET_DIR"] = str(CRATE / os.environ.get("CARGO_TARGET_DIR", "target"))
    with tempfile.TemporaryDirectory() as folder:
        copy_crate(Path(folder, "native"))
        with contextlib.chdir(Path(folder, "native")):
            return str(getattr(importlib.import_module("maturin"), hook)(output, config_settings))


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: str | None = None) -> str:
    return _build("build_wheel", wheel_directory, config_settings)


def build_sdist(sdist_directory: str, config_settings: object = None) -> str:
    return _build("build_sdist", sdist_directory, config_settings)


def get_requires_for_build_wheel(config_settings: object = None) -> list[str]:
    return list(importlib.import_module("maturin").get_requires_for_build_wheel(config_settings))


def prepare_metadata_for_build_wheel(metadata_directory: str, config_settings: object = None) -> str:
    return _build("prepare_metadata_for_build_wheel", metadata_directory, config_settings)


get_requires_for_build_sdist = get_requires_for_build_wheel
build_editable = build_wheel  # the package has no Python source to edit


if __name__ == "__main__":
    Path(sys.argv[1]).mkdir()  # so that no existing folder is replaced
    copy_crate(Path(sys.argv[1]))
