"""Metadata hook: the README as the package's description on PyPI, which cannot follow relative links.

They point to the release's tag in the repository that GitHub Actions names. Without one, they become plain text.
"""

from __future__ import annotations

import os
import re
import runpy
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface

ROOT = Path(__file__).resolve().parent
RELATIVE_LINK = re.compile(r"(?P<image>!?)\[(?P<text>[^\[\]]*)\]\((?!\w+:)(?P<path>[^()\s]+)\)")


def description(readme: str, release: str, environ: Mapping[str, str]) -> str:
    repository = environ.get("GITHUB_REPOSITORY")
    server = environ.get("GITHUB_SERVER_URL", "https://github.com")

    def rewrite(link: re.Match[str]) -> str:
        if not repository:
            return "" if link["image"] else link["text"]
        view = "raw" if link["image"] else "blob"
        return f"{link['image']}[{link['text']}]({server}/{repository}/{view}/v{release}/{link['path']})"

    return RELATIVE_LINK.sub(rewrite, readme)


class CustomMetadataHook(MetadataHookInterface):
    def update(self, metadata: dict[str, Any]) -> None:
        release = runpy.run_path(str(ROOT / "version.py"))["RELEASE"]
        text = description((ROOT / "README.md").read_text("utf-8"), release, os.environ)
        metadata["readme"] = {"content-type": "text/markdown", "text": text}
