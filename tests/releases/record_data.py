"""Records the stored data of the installed release, which `test_stored_data.py` opens with every later one.

    /path/to/the/release/.venv/bin/python -m tests.releases.record_data NAME

`make release` runs this. A recording is never replaced. The servers run in Linux namespaces, so they store no host name
or path of this machine, need none of its ports, and exit with this program.
"""

from __future__ import annotations

import argparse
import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

from scripts.free_ports import PORT_BLOCK, RECORDED_PORTS
from tests.releases.recording import data_files as files
from tests.releases.recording import data_scenarios as scenarios
from tests.releases.recording.data_processes import CHECKOUT, RELEASE

NAMESPACES = ("unshare", "--map-root-user", "--uts", "--net", "--mount-proc", "--pid", "--kill-child")
WORK = Path("/srv")
BLOCKS = 4  # of ports, for the cluster, its mirror, the embedded database and the server


def isolate() -> None:
    socket.sethostname("recorder")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", WORK], check=True)


def record() -> dict[str, Any]:
    """Recordings take their ports in turn, so that their tests can run at the same time."""
    earlier = {path: files.describe(path) for path in files.recordings()}
    first_ports = RECORDED_PORTS[:: BLOCKS * PORT_BLOCK]
    first = first_ports[len(earlier) % len(first_ports)]
    cluster, mirror, embedded, server = range(first, first + BLOCKS * PORT_BLOCK, PORT_BLOCK)
    description: dict[str, Any] = {"release": RELEASE}
    if RELEASE >= (0, 2):
        description["embedded"] = scenarios.record_embedded(WORK / "embedded", embedded)
    if RELEASE >= (0, 10):
        older = [path for path in earlier if tuple(earlier[path]["release"]) < RELEASE]
        previous = max(older, key=lambda path: earlier[path]["release"])
        files.unpack(previous, WORK, "server")
        held = shutil.move(WORK / "server", WORK / "held")
        description["held"] = scenarios.record_held_server(held, earlier[previous]["server"]["base_port"])
    if RELEASE >= (0, 9):
        description["server"] = scenarios.record_server(WORK / "server", server)
    description["cluster"] = scenarios.ClusterRecorder(WORK, cluster, mirror).record()
    return description


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name", help="of the release")
    parser.add_argument("--folder", type=Path, default=files.FOLDER, help="for the recording")
    options = parser.parse_args()
    recording = options.folder / f"{options.name}{files.SUFFIX}"
    if recording.exists():
        parser.error(f"{recording} exists, and a recording is never replaced")
    if os.getpid() != 1:
        os.execvp("unshare", [*NAMESPACES, *sys.orig_argv])
    isolate()
    try:
        description = record()
    except BaseException:
        for log in sorted(WORK.rglob("logs/*.log")):
            print(f"==> {log}", *log.read_text().splitlines()[-5:], sep="\n")
        raise
    files.pack(WORK, description, recording, private=[str(CHECKOUT), str(Path.cwd()), sys.base_prefix])
    print(f"{recording}: {recording.stat().st_size} bytes")
    return 0


if __name__ == "__main__":
    sys.exit(main())
