"""Build hook: generates the blocking client, and the protobuf stubs of `proto/` in `libs/proto/flotta_proto`.

Each contract `proto/<family>/<name>.proto` becomes `flotta_proto.<family>.<name>_pb2` (+ `_grpc`, + `.pyi`).
Stubs are never edited or committed; every build and editable install generates them.

Their messages are registered in a separate descriptor pool. Names in protobuf's default pool are unique, so otherwise a
program could not have its own stubs for the same contracts.

protobuf does not support code from a newer protoc than its runtime, and an old protoc cannot be installed on a new
Python. So a `_pb2` module keeps only protoc's serialized descriptor, which is data, and the installed runtime builds
the classes from it.
"""

from __future__ import annotations

import re
import runpy
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

sys.path.insert(0, str(Path(__file__).resolve().parent))
from scripts.generate import sync_client
from scripts.generate.files import write_changed

ROOT = Path(__file__).resolve().parent
PROTO = ROOT / "proto"
OUT = ROOT / "libs" / "proto" / "flotta_proto"
PACKAGE = "flotta_proto"
MARKER = '"""Generated from proto/ by the build; never edited."""\n'
LOADER = """
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message_factory import GetMessageClass

POOL = DescriptorPool()


def load(module, serialized):
    file = module["DESCRIPTOR"] = POOL.AddSerializedFile(serialized)
    for name, enum in file.enum_types_by_name.items():
        module[name] = EnumTypeWrapper(enum)
        module.update(module[name].items())
    for name, message in file.message_types_by_name.items():
        module[name] = _message_class(message, module["__name__"], name)


def _message_class(message, module_name, qualified_name):
    cls = GetMessageClass(message)
    cls.__module__, cls.__qualname__ = module_name, qualified_name  # pickle finds a class by these
    for name, nested in message.nested_types_by_name.items():
        setattr(cls, name, _message_class(nested, module_name, f"{qualified_name}.{name}"))
    return cls
"""
SERIALIZED = re.compile(r"^DESCRIPTOR = .*\.AddSerializedFile\((b'.*')\)$", re.MULTILINE)
DEPENDENCY = re.compile(r"^from (\S+) import \w+_pb2 as (\w+)$", re.MULTILINE)
GRPCIO_CHECK = re.compile(r"^GRPC_GENERATED_VERSION = .*", re.MULTILINE)


def generate() -> None:
    """Compile every contract. Raises RuntimeError with protoc's message for an invalid one."""
    with tempfile.TemporaryDirectory() as staging:
        bring_up_to_date(_stubs(Path(staging)))


def _stubs(staging: Path) -> dict[str, str]:
    """The generated files of the package: texts by path. Uses the folder `staging`."""
    from importlib import resources

    from grpc_tools import protoc

    sources = sorted(PROTO.rglob("*.proto"))
    if not sources:
        raise RuntimeError(f"no contracts found under {PROTO}")
    # Compiled below the package's name, so that the generated code imports `flotta_proto.…`.
    own_imports = re.compile(rf'^import "(?=(?:{"|".join(family.name for family in PROTO.iterdir())})/)', re.MULTILINE)
    for source in sources:
        target = staging / PACKAGE / source.relative_to(PROTO)
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(own_imports.sub(f'import "{PACKAGE}/', source.read_text("utf-8")), "utf-8")
    out = staging / "out"
    out.mkdir()
    well_known = str(resources.files("grpc_tools") / "_proto")
    arguments = [
        "protoc",
        f"-I{staging}",
        f"-I{well_known}",
        f"--python_out={out}",
        f"--grpc_python_out={out}",
        f"--plugin=protoc-gen-mypy={Path(sys.executable).parent / 'protoc-gen-mypy'}",
        f"--plugin=protoc-gen-mypy_grpc={Path(sys.executable).parent / 'protoc-gen-mypy_grpc'}",
        *([f"--mypy_out=quiet:{out}", f"--mypy_grpc_out=quiet:{out}"] if _has_mypy_plugin() else []),
        *[str(staging / PACKAGE / source.relative_to(PROTO)) for source in sources],
    ]
    if protoc.main(arguments) != 0:
        raise RuntimeError("protoc refused a contract; see the message above")
    made = {"__init__.py": MARKER + LOADER, "py.typed": ""}
    for path in sorted((out / PACKAGE).rglob("*.py*")):
        name, text = path.relative_to(out / PACKAGE), path.read_text("utf-8")
        if name.name.endswith("_pb2.py"):
            text = _from_descriptor(text)
        elif name.name.endswith("_pb2_grpc.py"):
            text = GRPCIO_CHECK.sub(f"GRPC_GENERATED_VERSION = {_oldest_grpcio()!r}", text)
        made[name.as_posix()] = text
        made[name.with_name("__init__.py").as_posix()] = MARKER
    return made


def bring_up_to_date(made: dict[str, str]) -> None:
    """Also removes stubs whose contract is gone."""
    write_changed(OUT, made)
    for old in [*OUT.rglob("*_pb2*.py"), *OUT.rglob("*_pb2*.pyi")]:
        if old.relative_to(OUT).as_posix() not in made:
            old.unlink()


def _from_descriptor(stub: str) -> str:
    """A module with the messages and enums of protoc's `stub`, for any protobuf runtime."""
    serialized = SERIALIZED.search(stub)
    if serialized is None:
        raise RuntimeError("protoc's output has changed: it has no AddSerializedFile call")
    lines = [MARKER, f"import {PACKAGE} as _package"]
    for dependency in DEPENDENCY.finditer(stub):
        lines.append(dependency[0])
        if dependency[1] == "google.protobuf":
            lines.append(f"_package.POOL.AddSerializedFile({dependency[2]}.DESCRIPTOR.serialized_pb)")
    return "\n".join([*lines, f"_package.load(globals(), {serialized[1]})\n"])


def _oldest_grpcio() -> str:
    """The declared minimum, in the three parts that grpcio compares. Service stubs would otherwise refuse any grpcio
    older than their generator."""
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
    return next(match[1] for line in extras["embedded"] if (match := re.match(r"grpcio>=(\d+\.\d+\.\d+)", line)))


def _has_mypy_plugin() -> bool:
    return (Path(sys.executable).parent / "protoc-gen-mypy").exists()


class CustomBuildHook(BuildHookInterface[Any]):
    """Runs before a wheel or an editable install is assembled."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        generate()
        sync_client.generate()
        # The plain version in pyproject.toml would match the native module of any development build.
        native = runpy.run_path(str(ROOT / "version.py"))["native_version"]()
        if "+" in native:
            build_data["dependencies"] += [
                f"flotta-native=={native}; extra == '{extra}'" for extra in ("embedded", "server")
            ]


if __name__ == "__main__":
    generate()
    print(f"stubs written to {OUT.relative_to(ROOT)}")
