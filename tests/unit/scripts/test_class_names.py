"""Each class of the product has a name of its own, so that a reader who finds a name knows what it means."""

from __future__ import annotations

import re
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
FOLDERS = ("libs", "services", "clients")
GENERATED = ("flotta_proto", "_sync")
SHARED_NAMES = {
    "AsyncClient AsyncHeldLock": "`flotta` and `flotta.primatomic` are public, and each has a client and locks",
    "AsyncWatch": "the SDK and the embedded database both have watches",
    "Backend Scheduler Transport": "Celery's settings name such classes so",
    "Command": "Django requires this name of a management command",
    "Event": "the blocking SDK is generated from the asyncio one, so their primitives have the same names",
    "AlreadyExists InvalidArgument NotFound OutOfRange PermissionDenied Unavailable": (
        "gRPC's status codes name the errors of services, and the public errors of `flotta.primatomic` and "
        "`flotta_embedded`"
    ),
    "Change": "`flotta` and `flotta_embedded` are public, and each uses this name for watch events",
    "Credential Decision Grant Node Operation Shard Table": (
        "models of the admin API have the names of the coordinators' records, which the admin service cannot import"
    ),
}
"""Names that several classes may have, and the reason."""


def test_no_two_classes_have_the_same_name() -> None:
    files = defaultdict(list)
    for folder in FOLDERS:
        for path in sorted((ROOT / folder).rglob("*.py")):
            if not set(GENERATED) & set(path.parts):
                for name in re.findall(r"^class (\w+)[(\[:]", path.read_text("utf-8"), re.MULTILINE):
                    files[name].append(str(path.relative_to(ROOT)))
    assert len(files) > 1000
    shared = {name: paths for name, paths in files.items() if len(paths) > 1}
    allowed = {name for names in SHARED_NAMES for name in names.split()}
    assert {name: paths for name, paths in shared.items() if name not in allowed} == {}
    assert allowed - set(shared) == set(), "these names are no longer shared: remove them from SHARED_NAMES"
