"""The Rust code that follows from `proto/` and from Python's constants.

    python3 -m scripts.generate.native FOLDER

That is how `native/build.rs` calls it. It writes the files into FOLDER, and prints the paths of its inputs.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import NamedTuple

from scripts.generate import native_limits, native_schema, native_views
from scripts.generate.files import write_changed
from scripts.generate.proto_types import ProtoTypes
from scripts.generate.python_constants import PythonConstants

ROOT = Path(__file__).resolve().parents[2]


class NativeCode(NamedTuple):
    texts: dict[str, str]  # by file name
    inputs: list[Path]


def generate(root: Path = ROOT) -> NativeCode:
    contracts = sorted((root / "proto").rglob("[!.]*.proto"))
    types = ProtoTypes()
    for contract in contracts:
        types.read(contract)
    constants = PythonConstants(root)
    rust_files = sorted((root / "native" / "src").rglob("[!.]*.rs"))
    rust = "".join(path.read_text("utf-8") for path in rust_files)
    texts = {
        "limits.rs": native_limits.text(constants),
        "schema.rs": native_schema.text(types, constants, rust),
        "views.rs": native_views.text(types),
    }
    generators = sorted((root / "scripts" / "generate").glob("[!.]*.py"))
    return NativeCode(texts, [*contracts, *constants.paths, *rust_files, *generators])


def main() -> None:
    code = generate()
    write_changed(Path(sys.argv[1]), code.texts)
    for path in code.inputs:
        print(path.relative_to(ROOT).as_posix())


if __name__ == "__main__":
    main()
