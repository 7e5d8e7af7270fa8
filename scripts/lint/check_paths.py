"""Bans `Path.exists`, `os.path.exists` and their siblings in the product, which take an I/O error for a missing file.

ruff's banned-api sees only imported names, so it cannot ban the methods of `Path`.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = ("clients", "libs", "services")
METHODS = re.compile(r"exists|is_(file|dir|symlink|mount|fifo|socket|block_device|char_device)")
FUNCTIONS = re.compile(r"l?exists|is(file|dir|link|mount)")
_CANDIDATE = re.compile(rf"\.({METHODS.pattern})\(\s*(\)|follow_)|[Pp]ath\.({METHODS.pattern}|{FUNCTIONS.pattern})")
EXEMPT = {
    "backup_folder.BackupFolder": "an `os.DirEntry`, which raises",
    "ballast.release_if_full": "opening the data directory comes next, and reports the error",
    "client_tls._private_file": "any error means that a temporary file is used instead",
    "command._report_failure": "best effort, while another error is reported",
    "machine_reports._save": "an error means that nothing is saved",
    "pages.": "a resource of the package, not a `Path`",
    "unpacking._is_content": "a member of a zip archive, not a `Path`",
}
"""By module and top-level definition."""


def violations(source: str) -> Iterator[tuple[str, int, str]]:
    """The top-level definition, the line and the name of each banned check."""
    if not _CANDIDATE.search(source) and "from os.path" not in source:  # parsing every file would take seconds
        return
    for statement in ast.parse(source).body:
        for node in ast.walk(statement):
            if isinstance(node, ast.expr | ast.stmt) and (name := _banned_name(node)):
                yield getattr(statement, "name", ""), node.lineno, name


def _banned_name(node: ast.AST) -> str:
    match node:
        case ast.Call(func=ast.Attribute(attr=name), args=[]) | ast.Attribute(value=ast.Name("Path"), attr=name):
            return name if METHODS.fullmatch(name) else ""
        case ast.Attribute(value=ast.Attribute(value=ast.Name("os"), attr="path"), attr=name):
            return name if FUNCTIONS.fullmatch(name) else ""
        case ast.ImportFrom(module="os.path", names=names):
            return next((alias.name for alias in names if FUNCTIONS.fullmatch(alias.name)), "")
    return ""


def find_errors(root: Path) -> Iterator[str]:
    for folder in FOLDERS:
        for path in sorted((root / folder).rglob("*.py")):
            for definition, line, name in violations(path.read_text(encoding="utf-8")):
                if f"{path.stem}.{definition}" not in EXEMPT:
                    place = f"{path.relative_to(root).as_posix()}:{line}"
                    yield f"{place}: `{name}` hides I/O errors; use flotta_runtime.path_checks"


if __name__ == "__main__":
    if errors := list(find_errors(ROOT)):
        sys.exit("\n".join(errors))
