"""Builds container images from this checkout and its virtual environment, without a registry or a Docker engine.

The image has the user and the commands of deploy/Dockerfile, with this machine's Python and C library.
"""

from __future__ import annotations

import compileall
import hashlib
import io
import json
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
import tomllib
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

from tests.campaigns.kubernetes.programs import ROOT

REPOSITORY = "registry.example/flotta"
NEXT_TAG = "next"
"""A second name of the same image, to upgrade to."""
PAUSE = "registry.example/pause:1"
TOOLS = ("sh", "cat", "mv", "od", "sleep", "sync", "tr")
PACKAGES = Path("/opt/flotta/lib")
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
Files = dict[Path, Path | str]
"""By path in the image: a file of this machine, or the text of a script."""


def load() -> None:
    """Build the images, and import them into the node's containerd."""
    tools: Files = {Path("/bin", name): Path(shutil.which(name) or name) for name in TOOLS}
    _import(tools, [PAUSE], {"Entrypoint": ["/bin/sleep", "infinity"]})
    files = tools | dict(_python()) | dict(_dependencies()) | dict(_flotta())
    variables = ["PATH=/opt/flotta/bin:/usr/local/bin:/bin", "PYTHONHOME=/usr/local", f"PYTHONPATH={PACKAGES}"]
    variables += ["PYTHONUNBUFFERED=1", "PYTHONDONTWRITEBYTECODE=1"]
    release = metadata.version("flotta").partition("+")[0]
    names = [f"{REPOSITORY}:{tag}" for tag in (release, NEXT_TAG)]
    _import(files, names, {"Env": variables, "User": "10001:10001", "WorkingDir": "/var/lib/flotta"})


def _python() -> Iterator[tuple[Path, Path]]:
    yield Path("/usr/local/bin/python3"), Path(sys.executable)
    library = Path(sysconfig.get_path("stdlib"))
    for entry in library.iterdir():
        if entry.name not in ("site-packages", "test", "idlelib", "ensurepip") and not entry.name.startswith("config-"):
            for file in _files_in(entry):
                if ".opt-" not in file.name:
                    yield Path("/usr/local/lib", library.name, file.relative_to(library)), file


def _dependencies() -> Iterator[tuple[Path, Path]]:
    """The installed files of `flotta[server,s3,tracing]` and of all that it requires."""
    pending, seen = [Requirement("flotta[server,s3,tracing]")], set[str]()
    while pending:
        wanted = pending.pop()
        if (key := f"{wanted.name}{sorted(wanted.extras)}") in seen:
            continue
        seen.add(key)
        package = metadata.distribution(wanted.name)
        for file in package.files or ():
            if ".." not in file.parts and (source := Path(str(file.locate()))).is_file():
                yield PACKAGES / file, source
        for required in map(Requirement, package.requires or ()):
            marker = required.marker
            if marker is None or any(marker.evaluate({"extra": extra}) for extra in ("", *wanted.extras)):
                pending.append(required)


def _flotta() -> Iterator[tuple[Path, Path | str]]:
    for name in PROJECT["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"]:
        folder = ROOT / name
        compileall.compile_dir(folder, quiet=1)  # as pip does; a container cannot write the bytecode
        for file in _files_in(folder):
            yield PACKAGES / file.relative_to(folder.parent), file
    for command, target in PROJECT["project"]["scripts"].items():
        module, function = target.split(":")
        script = f"#!/usr/local/bin/python3\nfrom {module} import {function}\nraise SystemExit({function}())\n"
        yield Path("/opt/flotta/bin", command), script


def _files_in(path: Path) -> list[Path]:
    return [file for file in (path, *path.rglob("*")) if file.is_file()]


def _shared_libraries(files: Files) -> Files:
    binaries = [
        source
        for path, source in files.items()
        if isinstance(source, Path) and (path.parent.name == "bin" or path.suffix == ".so")
    ]
    listed = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=False).stdout
    return {Path(name): Path(name) for name in re.findall(r"(/\S+) \(0x", listed)}


def _import(files: Files, names: list[str], config: dict[str, object]) -> None:
    """In the format of `docker save`: a layer and two JSON files."""
    with tempfile.TemporaryDirectory() as temporary:
        layer, archive = Path(temporary, "layer.tar"), Path(temporary, "image.tar")
        with tarfile.open(layer, "w", dereference=True) as tar:
            for path, source in (files | _shared_libraries(files)).items():
                _add(tar, str(path.relative_to("/")), source)
        with layer.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
        rootfs = {"type": "layers", "diff_ids": [f"sha256:{digest}"]}
        described = {"architecture": architecture, "os": "linux", "config": config, "rootfs": rootfs}
        manifest = [{"Config": "config.json", "RepoTags": names, "Layers": ["layer.tar"]}]
        with tarfile.open(archive, "w") as tar:
            _add(tar, "layer.tar", layer)
            _add(tar, "config.json", json.dumps(described))
            _add(tar, "manifest.json", json.dumps(manifest))
        command = ["ctr", "--namespace", "k8s.io", "images", "import", str(archive)]
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True)


def _add(tar: tarfile.TarFile, name: str, source: Path | str) -> None:
    entry = tarfile.TarInfo(name)
    content = source.read_bytes() if isinstance(source, Path) else source.encode()
    entry.size, entry.mode = len(content), 0o755
    if isinstance(source, Path):
        entry.mtime = int(source.stat().st_mtime)  # bytecode is valid only with the time of its source
    tar.addfile(entry, io.BytesIO(content))
