"""`make release VERSION=1.2.3`: sets the number of the next release, and moves the newest changes in the changelog
under it.

Changes nothing unless all checks pass. docs/contributing/releasing.md describes the steps before and after.
"""

from __future__ import annotations

import re
import sys
from datetime import UTC, datetime
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from version import RELEASE, ROOT, all_sources, digest, native_digest

FEATURES = "libs/cluster/flotta_cluster/features.py"
UNRELEASED = "## Unreleased\n"
NUMBER = re.compile(r"(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)")
MENTIONS = {
    "version.py": '^RELEASE = "',
    "pyproject.toml": '^ *"flotta-native==',
    "docker-compose.yml": r"^  image: \$\{FLOTTA_IMAGE:-flotta:",
    "deploy/helm/flotta/Chart.yaml": '^(?:version|appVersion): "',
    "docs/how-to/deploy/kubernetes.md": r"registry\.example/flotta:",
    "README.md": r"^- \*\*Status:\*\* \[release ",
}
"""The files that contain the release number, and the pattern that precedes it."""
MENTION = r'[^]"}]*'


def write_after(name: str, prefix: str, value: str) -> None:
    path = ROOT / name
    path.write_text(re.sub(f"({prefix}){MENTION}", rf"\g<1>{value}", path.read_text(), flags=re.MULTILINE))


def source_hashes() -> str:
    return f"{digest(all_sources())} {native_digest()}"


def parts(number: str) -> tuple[int, ...]:
    return tuple(int(part) for part in number.split("."))


def dated(changelog: str, number: str, day: str) -> str:
    """The changelog with its newest entries under this release. Raises ValueError if there are none."""
    before, heading, after = changelog.partition(UNRELEASED)
    entries = after.partition("\n## ")[0].strip()
    if not heading or not entries:
        raise ValueError('CHANGELOG.md has nothing under "Unreleased": write what users should know of this release')
    return f"{before}{UNRELEASED}\n## {number} - {day}\n{after}"


def check_floor(number: str, features: str) -> None:
    """Raises ValueError unless a minor release has the one before it as its floor. `features`: the text of FEATURES."""
    is_patch = parts(number)[:2] == parts(RELEASE)[:2]
    major, minor, _ = parts(RELEASE)
    if not is_patch and f'FLOOR_RELEASE: Final = "{major}.{minor}.' not in features:
        raise ValueError(
            f"the floor is older than {major}.{minor}.0: set FLOOR_RELEASE and FLOOR in {FEATURES} to that release and "
            "its level, and delete the features up to that level"
        )


def main() -> int:
    number = sys.argv[1] if len(sys.argv) == 2 else ""
    changelog = (ROOT / "CHANGELOG.md").read_text()
    try:
        if not NUMBER.fullmatch(number) or parts(number) <= parts(RELEASE):
            raise ValueError(f"VERSION is {number!r}; it must be three numbers such as 1.2.3, and above {RELEASE}")
        check_floor(number, (ROOT / FEATURES).read_text())
        changelog = dated(changelog, number, f"{datetime.now(UTC):%Y-%m-%d}")
    except ValueError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    (ROOT / "CHANGELOG.md").write_text(changelog)
    for name, prefix in MENTIONS.items():
        write_after(name, prefix, number)
    write_after("version.py", '^RELEASE_HASHES = "', source_hashes())
    print(f"these sources are now release {number}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
