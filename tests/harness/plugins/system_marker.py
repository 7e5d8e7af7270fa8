"""A pytest plugin that keeps `make test-full` free of the programs that only `make test-system` installs.

A developer's machine and CI have these programs, so a test that uses one without the marker `system` would pass there
and fail for everyone else. While an unmarked test runs, stand-ins that fail come first on the PATH.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Generator
from pathlib import Path

import pytest

PROGRAMS = (
    "apt-get", "chromium", "curl", "docker", "docker-compose", "dockerd", "etcd", "faketime", "ghz", "go", "grpcurl",
    "h2load", "helm", "ip", "iptables", "k6", "kube-apiserver", "mkfs.ext4", "mmdebstrap", "mount", "openssl",
    "prometheus", "promtool", "redis-server", "setpriv", "systemd-analyze", "systemd-nspawn", "vegeta", "weed",
    "xfs_io", "chromium-headless-shell", "git", "patch", "haproxy", "nginx", "nft", "wine", "npm",
)  # fmt: skip
STAND_IN = '#!/bin/sh\necho "a test that runs ${0##*/} needs @pytest.mark.system" >&2\nexit 127\n'
FOLDER = pytest.StashKey[str]()


def pytest_configure(config: pytest.Config) -> None:
    folder = tempfile.TemporaryDirectory(prefix="flotta-stand-ins-")
    config.add_cleanup(folder.cleanup)
    config.stash[FOLDER] = folder.name
    for program in PROGRAMS:
        path = Path(folder.name, program)
        path.write_text(STAND_IN)
        path.chmod(0o755)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    with pytest.MonkeyPatch.context() as patch:
        if item.get_closest_marker("system") is None:
            patch.setenv("PATH", item.config.stash[FOLDER], prepend=os.pathsep)
        return (yield)
