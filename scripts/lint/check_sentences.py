"""Checks that no code searches or cuts the message of an error, because programs read codes and fields.

This code may do so: `kvdb_errors.py`, `previous_release.py` and `library_errors.py`, for peers and libraries
that report only text; and the functions in `FOR_DISPLAY`. The check knows a message by its name, such as `details` or
`str(error)`, and follows assignments within a function. It does not find a message that is passed under another name.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = ("clients", "libs", "services")
SKIPPED = (
    "clients/python/flotta/_sync/",
    "libs/proto/",
    "libs/cluster/flotta_cluster/kvdb_errors.py",
    "libs/cluster/flotta_cluster/previous_release.py",
    "libs/runtime/flotta_runtime/library_errors.py",
)
FOR_DISPLAY: dict[str, str] = {
    "_warning_types.with_code": "puts a code before a warning, unless a filter of the program matches its beginning",
    "access.access_log": "the console's full-text search",
    "addresses.__init__": "masks what may be a token",
    "certificate_times.with_prefix": "renames settings",
    "connection_probe.certificate_refusal": "removes a full stop",
    "decisions._has": "the full-text search of decisions",
    "decisions.steps_of": "a full-text search of decisions for the name of a node, shard or table",
    "error_info.without_field": "removes the name of the error's own field",
    "exit_reasons._without_quotation": "cuts off a quoted error, which may have secrets",
    "splitting._explain": "escapes tabs",
    "key_display.sentence": "adds a capital letter and a full stop",
    "messages._with_argument_names": "renames fields",
    "mirror_failures.without_source": "removes a prefix that Armada's clients do not expect",
    "mirror_reports.is_known": "omits a notice that quotes a problem which is shown anyway",
    "node._guard": "names a failpoint in a simulator's transcript",
    "outside_calls._only_of_transaction": "says that only the transaction wrote nothing",
    "part_calls.not_written": "removes a doubt that does not apply",
    "process_tls._reason": "turns OpenSSL's code into words",
    "rpc_failures._with_argument_name": "renames a field",
    "settings._source_tls": "renames settings",
    "txn_files.with_file_field_names": "renames fields",
}
"""Functions whose result is only shown to people, by module and name, and what they do with a message."""

MESSAGE = re.compile(r"(\w+_)?(message|msg|details|reason|problem|sentence|strerror|obstacle|waiting_for)")
ERROR = re.compile(r"(\w+_)?(error|failure|refusal|cause|death|warning)")
HAS_TEXT = re.compile(r"(\w+_)?(finding|notice|note)")
TEXT_METHODS = frozenset(
    {"startswith", "endswith", "removeprefix", "removesuffix", "replace", "find", "index"}
    | {"partition", "rpartition", "split", "rsplit"}
)
REGEX_METHODS = frozenset({"match", "fullmatch", "search", "findall", "finditer", "sub"})
RUST = re.compile(r'(to_string\(\)|\b(error|message|reason))\.(contains|starts_with|ends_with|strip_prefix)\(&?["A-Z]')


class Reading(NamedTuple):
    """A place where code reads a message."""

    line: int
    function: str
    code: str


def _is_message(node: ast.AST, variables: set[str]) -> bool:
    """Whether the expression is a message. `variables` were assigned one."""
    match node:
        case ast.Name(id=name) if name in variables:
            return True
        case ast.Attribute(value=ast.Name(id=owner), attr="text" | "detail" | "args"):
            return bool(HAS_TEXT.fullmatch(owner) or ERROR.fullmatch(owner))
        case ast.Name(id=name) | ast.Attribute(attr=name) | ast.Subscript(slice=ast.Constant(str(name))):
            return bool(MESSAGE.fullmatch(name))
        case ast.Call(func=ast.Name("str" | "repr"), args=[argument]):
            names = (part.id for part in ast.walk(argument) if isinstance(part, ast.Name))
            return _is_message(argument, variables) or any(map(ERROR.fullmatch, names))
        case ast.Call(func=ast.Attribute(value=inner, attr="lower" | "casefold" | "strip")):
            return _is_message(inner, variables)
        case ast.Call(func=ast.Attribute(attr="details") as inner) | ast.Subscript(value=inner):
            return _is_message(inner, variables)
    parts = node.values if isinstance(node, ast.BoolOp | ast.JoinedStr) else []
    return any(_is_message(part.value if isinstance(part, ast.FormattedValue) else part, variables) for part in parts)


def _reads_message(node: ast.AST, variables: set[str]) -> bool:
    match node:
        case ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=[searched]):
            return _is_message(searched, variables)
        case ast.Compare(left=left, ops=[ast.Eq() | ast.NotEq()], comparators=[ast.Constant(str(words))]):
            return " " in words and _is_message(left, variables)
        case ast.Call(func=ast.Attribute(value=text, attr=method)) if method in TEXT_METHODS:
            return _is_message(text, variables)
        case ast.Call(func=ast.Attribute(attr=method), args=[*_, text]) if method in REGEX_METHODS:
            return _is_message(text, variables)
    return False


def readings(source: str) -> list[Reading]:
    """The places in a module that read a message, each with the innermost function around it."""
    by_node: dict[ast.AST, Reading] = {}
    for function in ast.walk(ast.parse(source)):  # outer functions come first
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        nodes = list(ast.walk(function))
        variables: set[str] = set()
        for node in nodes:
            if isinstance(node, ast.Assign) and _is_message(node.value, variables):
                variables.update(target.id for target in node.targets if isinstance(target, ast.Name))
        for node in nodes:
            if isinstance(node, ast.expr) and _reads_message(node, variables):
                by_node[node] = Reading(node.lineno, function.name, ast.unparse(node))
    return sorted(by_node.values())


def rust_readings(source: str) -> Iterator[Reading]:
    """The lines of a Rust module, without its tests, that search a message."""
    for number, line in enumerate(source.partition("#[cfg(test)]\nmod tests")[0].splitlines(), 1):
        if RUST.search(line) and "assert" not in line:
            yield Reading(number, "", line.strip())


def find_errors(root: Path) -> Iterator[str]:
    unused = set(FOR_DISPLAY)
    paths = [path for folder in FOLDERS for path in (root / folder).rglob("*.py")]
    for path in sorted([*paths, *(root / "native/src").rglob("*.rs")]):
        relative = path.relative_to(root).as_posix()
        if relative.startswith(SKIPPED):
            continue
        source = path.read_text(encoding="utf-8")
        for reading in readings(source) if path.suffix == ".py" else rust_readings(source):
            name = f"{path.stem}.{reading.function}"
            unused.discard(name)
            if name not in FOR_DISPLAY:
                yield f"{relative}:{reading.line}: `{reading.code}` in {name} reads a message; give the error a reason"
    for name in sorted(unused):
        yield f"{name} reads no message: remove it from FOR_DISPLAY"


def main() -> int:
    errors = list(find_errors(ROOT))
    for error in errors:
        print(error)
    return int(bool(errors))


if __name__ == "__main__":
    sys.exit(main())
