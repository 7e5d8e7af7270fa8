"""Reads the messages and enums of `proto/`.

protoc is not installed yet when the version of the native module is computed. This reads only the syntax that the
contracts use, and refuses any other. A test compares the result with protoc's.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from pathlib import Path

COMMENT_OR_STRING = re.compile(r'//.*|"[^"]*"')
STATEMENT = re.compile(r"\s*([^;{}]*)([;{}])")
FIELD = re.compile(r"(?:(repeated|optional) )?(map<.*>|[\w.]+) (\w+) = (\d+)")
ENUM_VALUE = re.compile(r"(\w+) = (\d+)")
IGNORED = frozenset({"", "import", "option", "reserved", "rpc", "syntax"})


@dataclass(frozen=True)
class Field:
    name: str
    number: int
    type_name: str  # as written
    message: str  # the full name of the message that contains it
    is_repeated: bool
    is_in_oneof: bool  # `optional` is a oneof with one field


@dataclass
class ProtoTypes:
    """All keys are full names."""

    messages: dict[str, list[Field]] = field(default_factory=dict)
    enums: dict[str, dict[str, int]] = field(default_factory=dict)

    def type_of(self, member: Field) -> str:
        """The full name of a message or enum, searched from the innermost scope. Other types stay as written."""
        scope = member.message.split(".")
        for depth in range(len(scope), -1, -1):
            name = ".".join([*scope[:depth], member.type_name.removeprefix(".")])
            if name in self.messages or name in self.enums:
                return name
        return member.type_name

    def read(self, path: Path) -> None:
        scopes = [("package", "")]  # the keyword and the full name of each open block
        for text, end in STATEMENT.findall(COMMENT_OR_STRING.sub("", path.read_text("utf-8"))):
            statement = " ".join(text.split())
            keyword, _, name = statement.partition(" ")
            block, scope = scopes[-1]
            if end == "}":
                scopes.pop()
            elif end == "{":
                scopes.append((keyword, self._open(keyword, scope, name)))
            elif keyword == "package":
                scopes[0] = (keyword, name)
            elif keyword not in IGNORED and not self._add_member(block, scope, statement):
                raise ValueError(f"{path}: {__name__} cannot read `{statement}`")

    def _open(self, keyword: str, scope: str, name: str) -> str:
        """Returns the scope of the block's members."""
        full_name = f"{scope}.{name}"
        if keyword == "message":
            self.messages[full_name] = []
        elif keyword == "enum":
            self.enums[full_name] = {}
        return scope if keyword == "oneof" else full_name

    def _add_member(self, block: str, scope: str, statement: str) -> bool:
        if block == "enum" and (match := ENUM_VALUE.fullmatch(statement)):
            self.enums[scope][match[1]] = int(match[2])
            return True
        if block in ("message", "oneof") and (match := FIELD.fullmatch(statement)):
            label, type_name, name, number = match.groups()
            is_repeated = label == "repeated" or type_name.startswith("map<")
            is_in_oneof = label == "optional" or block == "oneof"
            self.messages[scope].append(Field(name, int(number), type_name, scope, is_repeated, is_in_oneof))
            return True
        return False
