"""Keeps tests/releases/public_surface.txt, the list of released interfaces.

    python scripts/gen_public_surface.py          add what is new
    python scripts/gen_public_surface.py --check  fail when something is new

Both fail, and write nothing, if an interface on the list is gone or has changed incompatibly.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
LIST = ROOT / "tests" / "releases" / "public_surface.txt"
REQUIRED = "required:"
HEAD = """# Interfaces that programs rely on. `make docs` adds entries and words, and never removes any.
# A word may gain a default (`word=default`). A word with `required:` may go, and cannot be added.
# To break an interface on purpose, edit its line and say so in CHANGELOG.md. See CONTRIBUTING.md.
"""

Surface = Mapping[str, Sequence[str]]
"""The name of each interface, and words that describe it: parameters, flags, fields or labels."""


def parse(text: str) -> Surface:
    """An entry that appears twice, as after a merge that kept both sides, has the words of both."""
    surface: dict[str, list[str]] = {}
    for line in text.splitlines():
        if line and not line.startswith("#"):
            name, _, words = line.partition(" | ")
            surface.setdefault(name, []).extend(words.split())
    return surface


def text_of(surface: Surface) -> str:
    lines = (f"{name} | {' '.join(words)}" if words else name for name, words in sorted(surface.items()))
    return HEAD + "".join(f"{line}\n" for line in lines)


def breaks(released: Surface, current: Surface) -> Iterator[str]:
    """A sentence for each change that can break a program."""
    for name, before in released.items():
        if name not in current:
            yield f"{name} is gone"
            continue
        kept = {*current[name], *(word.partition("=")[0] for word in current[name])}
        if lost := [word for word in before if word not in kept and not word.startswith(REQUIRED)]:
            yield f"{name} has lost {' '.join(lost)}"
        if added := [word for word in current[name] if word.startswith(REQUIRED) and word not in before]:
            yield f"{name} now requires {' '.join(word.removeprefix(REQUIRED) for word in added)}"


def update(path: Path, collect: Callable[[], Surface], *, check: bool) -> list[str]:
    """Returns the problems. Writes the list only if there are none."""
    written, current = path.read_text("utf-8"), collect()
    if problems := list(breaks(parse(written), current)):
        return [*problems, f"Restore these interfaces. If a break is intended, edit {path.name} and CHANGELOG.md."]
    if check:
        return [] if written == text_of(current) else [f"{path.name} lacks new interfaces: run `make docs`"]
    path.write_text(text_of(current), "utf-8")
    return []


def main() -> int:
    sys.path.insert(0, str(ROOT))
    from scripts.public_interfaces import collect

    check = "--check" in sys.argv[1:]
    if problems := update(LIST, collect, check=check):
        print("\n".join(problems), file=sys.stderr)
        return 1
    if not check:
        print(f"{LIST.name} written")
    return 0


if __name__ == "__main__":
    sys.exit(main())
