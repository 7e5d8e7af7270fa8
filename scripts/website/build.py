"""Builds the manual as a static site in build/site. Its search needs no server.

    python3 -m scripts.website.build

Zensical has a separate virtual environment, which is made again when its requirements.txt changes. The pages
are first copied to the same paths as in the repository, so that links to files outside docs/ stay valid.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from scripts.website import navigation, search

ROOT = Path(__file__).resolve().parents[2]
REQUIREMENTS = ROOT / "scripts" / "website" / "requirements.txt"
CONFIGURATION = ROOT / "docs" / "site" / "zensical.toml"
BUILT = ROOT / ".venv" / "bin" / "python"
ENVIRONMENT = ROOT / "build" / "site-environment"
STAGE = ROOT / "build" / "site-pages"
SITE = ROOT / "build" / "site"
SOURCES = (
    "*.md",
    "docs/**/*.md",
    "docs/**/*.svg",
    "docs/**/*.png",
    "docs/reference/*.json",
    "docs/site/*.css",
    "bench/*.md",
    "bench/*.svg",
    "LICENSE",
    "examples/*",
    "examples/shop/*.py",
    "examples/metering/*.py",
    "examples/conduit/*.md",
    "examples/conduit/conduit/*.py",
    "examples/grpc/*.md",
    "examples/grpc/*.py",
    "examples/grpc/*/main.*",
    "proto/primatomic/*",
)
"""Pages, and files that pages link to."""
RECORDS = "bench"
"""Files that the manual links to without being part of it. The search excludes them."""
_UNSEARCHED = "---\nsearch:\n  exclude: true\n---\n"
_ITEM = re.compile(r"(?:- |\d+\. +)(?=\S)")
LISTED_PARTS = ("how-to", "explanation", "reference")
"""Folders that get a page of contents, which takes the place of a link to the folder."""
_FOLDER_LINK = re.compile(rf"(\]\([\w./]*(?:{'|'.join(LISTED_PARTS)})/)\)")
_CODE = re.compile(r"`[^`]+`")


def sources() -> Iterator[Path]:
    """Paths relative to the repository."""
    for pattern in SOURCES:
        yield from (path.relative_to(ROOT) for path in sorted(ROOT.glob(pattern)) if path.is_file())


def for_zensical(page: str) -> str:
    """Converts a page from GitHub's Markdown to Zensical's: the content of list items is indented by four spaces, a
    blank line follows an item with several paragraphs, and a bar in code needs no backslash in tables."""
    lines: list[str] = []
    width = 0  # width of the marker of the current list item
    is_code = has_paragraphs = False
    for line in page.split("\n"):
        is_code ^= line.startswith("```")
        item = None if is_code else _ITEM.match(line)
        if item is not None:
            if has_paragraphs and lines[-1]:
                lines.append("")
            width = len(item[0])
        elif line and not line.startswith(" " * width):
            width, has_paragraphs = 0, False
        has_paragraphs |= not line and width > 0
        if line.lstrip().startswith("|"):
            line = _CODE.sub(lambda code: code[0].replace("\\|", "|"), line)
        lines.append(f"{' ' * (4 - width)}{line}" if width and line and item is None else line)
    return "\n".join(lines)


def run(*words: str | Path, folder: Path = ROOT) -> None:
    """Prints the output only if the command fails, and exits then."""
    done = subprocess.run(words, cwd=folder, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{' '.join(map(str, words))} failed:\n{done.stdout}{done.stderr}")


def zensical() -> Path:
    """The program, installed first if the wanted versions are missing."""
    stamp = ENVIRONMENT / "requirements.txt"
    if not stamp.exists() or stamp.read_text() != REQUIREMENTS.read_text():
        shutil.rmtree(ENVIRONMENT, ignore_errors=True)
        if BUILT.exists():  # uses this environment's pip, because installing another one would double the time
            run(sys.executable, "-m", "venv", "--without-pip", ENVIRONMENT)
            pip: tuple[str | Path, ...] = (BUILT, "-m", "pip", "--python", ENVIRONMENT)
        else:
            run(sys.executable, "-m", "venv", ENVIRONMENT)
            pip = (ENVIRONMENT / "bin" / "python", "-m", "pip")
        run(*pip, "install", "--quiet", "--no-compile", "--only-binary", ":all:", "--requirement", REQUIREMENTS)
        shutil.copy(REQUIREMENTS, stamp)
    return ENVIRONMENT / "bin" / "zensical"


def add_contents_pages() -> list[navigation.Page | navigation.Section]:
    """Returns the navigation with these pages."""
    parts = navigation.parts()
    for part in parts:
        if isinstance(part, navigation.Section) and part.folder.name in LISTED_PARTS:
            path = part.folder / "index.md"
            text = _UNSEARCHED + navigation.contents(part, part.folder)
            (STAGE / "pages" / path.relative_to(ROOT)).write_text(text, "utf-8")
            part.entries.insert(0, navigation.Page(part.title, path))
    return parts


def main() -> int:
    program = zensical()
    shutil.rmtree(STAGE, ignore_errors=True)
    for path in sources():
        copy = STAGE / "pages" / path
        copy.parent.mkdir(parents=True, exist_ok=True)
        if path.suffix == ".md":
            text = for_zensical((ROOT / path).read_text("utf-8"))
            text = _FOLDER_LINK.sub(r"\1index.md)", text)
            copy.write_text(_UNSEARCHED + text if path.parts[0] == RECORDS else text, "utf-8")
        else:
            shutil.copy(ROOT / path, copy)
    menu = navigation.as_toml(add_contents_pages())
    configuration = CONFIGURATION.read_text("utf-8").replace("nav = []", f"nav = {menu}")
    (STAGE / CONFIGURATION.name).write_text(configuration, "utf-8")
    run(program, "build", "--strict", folder=STAGE)
    shutil.rmtree(SITE, ignore_errors=True)
    (STAGE / "site").rename(SITE)
    search.install(SITE)
    print(f"{SITE.relative_to(ROOT)} is built; to read it: python3 -m http.server --directory {SITE.relative_to(ROOT)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
