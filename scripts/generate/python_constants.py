"""Reads constants from the product's sources. Importing them would need the native module, which is built from them.

It reads literals, arithmetic, enum members and the names of other constants, and refuses anything else. A test compares
the results with the imported values.
"""

from __future__ import annotations

import ast
import operator
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

OPERATORS: dict[type[ast.operator], Callable[[Any, Any], Any]] = {
    ast.Add: operator.add,
    ast.BitOr: operator.or_,
    ast.LShift: operator.lshift,
    ast.Mult: operator.mul,
    ast.Sub: operator.sub,
}


class Source(NamedTuple):
    """An expression or a class, and the module in which its names are defined."""

    module: str
    node: ast.AST


class PythonConstants:
    def __init__(self, root: Path) -> None:
        self._folders = [*root.glob("libs/*"), *root.glob("services/*")]
        self._modules: dict[str, ast.Module] = {}
        self.paths: list[Path] = []  # of the modules that were read

    def definition(self, module: str, name: str) -> Source:
        """Follows imports."""
        for statement in reversed(self._parse(module).body):
            match statement:
                case ast.Assign([ast.Name(target)], value) | ast.AnnAssign(ast.Name(target), _, ast.expr() as value):
                    if target == name:
                        return Source(module, value)
                case ast.ClassDef(target) if target == name:
                    return Source(module, statement)
                case ast.ImportFrom(str(origin), aliases):
                    for alias in aliases:
                        if (alias.asname or alias.name) == name:
                            return self.definition(origin, alias.name)
        raise ValueError(f"{module} does not define {name}")

    def value(self, source: Source) -> Any:
        """An enum member is a set with its name, so that flags can be combined."""
        module, node = source
        match node:
            case ast.Constant(value):
                return value
            case ast.Name(name):
                return self.value(self.definition(module, name))
            case ast.Attribute(ast.Name(), member):
                return frozenset({member})
            case ast.BinOp(left, sign, right) if type(sign) in OPERATORS:
                return OPERATORS[type(sign)](self.value(Source(module, left)), self.value(Source(module, right)))
        raise _unreadable(source)

    def items(self, source: Source) -> list[Source]:
        """The items of a tuple."""
        if not isinstance(source.node, ast.Tuple):
            raise _unreadable(source)
        return [Source(source.module, item) for item in source.node.elts]

    def entries(self, source: Source) -> list[tuple[Source, Source]]:
        """The keys and values of a dictionary."""
        module, node = source
        if not isinstance(node, ast.Dict) or None in node.keys:
            raise _unreadable(source)
        pairs = zip(filter(None, node.keys), node.values, strict=True)
        return [(Source(module, key), Source(module, value)) for key, value in pairs]

    def fields(self, source: Source) -> dict[str, Source]:
        """The fields of a call that creates a `NamedTuple`, including their defaults."""
        module, call = source
        if not isinstance(call, ast.Call) or not isinstance(call.func, ast.Name):
            raise _unreadable(source)
        home, record = self.definition(module, call.func.id)
        if not isinstance(record, ast.ClassDef) or any(keyword.arg is None for keyword in call.keywords):
            raise _unreadable(source)
        defaults = {ast.unparse(line.target): line.value for line in record.body if isinstance(line, ast.AnnAssign)}
        fields = {name: Source(home, default) for name, default in defaults.items() if default is not None}
        fields |= {name: Source(module, argument) for name, argument in zip(defaults, call.args, strict=False)}
        return fields | {str(keyword.arg): Source(module, keyword.value) for keyword in call.keywords}

    def _parse(self, module: str) -> ast.Module:
        if module not in self._modules:
            paths = (folder / f"{module.replace('.', '/')}.py" for folder in self._folders)
            path = next(filter(Path.exists, paths), None)
            if path is None:
                raise ValueError(f"{module} is not a module in libs/ or services/")
            self._modules[module] = ast.parse(path.read_text("utf-8"), path)
            self.paths.append(path)
        return self._modules[module]


def _unreadable(source: Source) -> ValueError:
    return ValueError(f"{source.module}: Rust needs `{ast.unparse(source.node)}`, which {__name__} cannot read")
