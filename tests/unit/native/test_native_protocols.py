"""The protocols of the stub declare exactly the names that Rust looks up in Python objects.

mypy checks the objects against the protocols, so together they find an attribute that was renamed on one side only.
"""

import ast
import re
from pathlib import Path

import pytest

NATIVE = Path(__file__).parents[3] / "native"
INTERNED = re.compile(r'intern!\(\s*[^,]+,\s*"(\w+)"')
LITERAL = re.compile(r'\.(?:(?:get|set|has|del)attr\w*|call_method[01]?)\(\s*(?:py,\s*)?"(\w+)"')
EXTRACTED_STRUCT = re.compile(r"derive\([^)]*\bFromPyObject\b[^)]*\)+\]\s*(?:pub )?struct [\w<>']+ \{(.*?)\}", re.S)
FIELD = re.compile(r"^\s*(?:pub )?(\w+):", re.M)


def looked_up_names(rust: str) -> set[str]:
    fields = (name for body in EXTRACTED_STRUCT.findall(rust) for name in FIELD.findall(body))
    return {*INTERNED.findall(rust), *LITERAL.findall(rust), *fields}


def declared_names() -> set[str]:
    """The members of all protocols, and the keywords of their methods."""
    names = set()
    for node in ast.parse((NATIVE / "flotta_native.pyi").read_text("utf-8")).body:
        if not isinstance(node, ast.ClassDef) or not any("Protocol" in ast.unparse(base) for base in node.bases):
            continue
        for member in node.body:
            if isinstance(member, ast.FunctionDef):
                names.add(member.name)
                names.update(keyword.arg for keyword in member.args.kwonlyargs)
            elif isinstance(member, ast.AnnAssign):
                names.add(ast.unparse(member.target))
    return names - {"__call__"}


def test_protocols_declare_exactly_the_names_that_rust_looks_up():
    sources = (path.read_text("utf-8") for path in (NATIVE / "src").rglob("*.rs"))
    assert {name for source in sources for name in looked_up_names(source)} == declared_names()


@pytest.mark.parametrize(
    "rust",
    [
        'view.getattr(intern!(self.0.py(), "name"))',
        'view.getattr("name")',
        'rows.call_method1(py, "name", (key,))',
        "#[derive(Clone, FromPyObject)]\npub struct Limits {\n    /// In bytes: all.\n    pub name: u64,\n}",
    ],
)
def test_each_form_of_lookup_is_found(rust):
    assert looked_up_names(rust) == {"name"}
