"""Decides whether this client works with the release that a server reports. Pure."""

from __future__ import annotations

from flotta_cluster.features import FLOOR_RELEASE, is_below_floor, release_order


def why_unsupported(release: str) -> str:
    """Empty if the release is supported or unknown. A proxy may answer a health check itself, without a release."""
    if not release_order(release) or not is_below_floor(release):
        return ""
    number = ".".join(map(str, release_order(release)[:3]))
    return (
        f"it runs Flotta {number}, and this client needs {FLOOR_RELEASE} or later: "
        "upgrade the server, or use a client of its release"
    )
