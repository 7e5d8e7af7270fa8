"""Findings from the data directory of this machine's `flotta server`, for when no coordinator can report them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.kinds import KINDS, RESTART_BLOCKED, SERVER_DOWN
from flotta_runtime import path_checks
from flotta_runtime.config.texts import read_limited

from flotta.local_cluster import KEYRING_FILE, SERVER_FILE, SERVER_STATE_FILE, LocalClusterError, look

CHECK_S: Final = 10.0
KILL_S: Final = 1.0
NO_SPACE_BYTES: Final = 1 << 20
_KEPT_VARIABLES: Final = ("PATH", "LANG", "LC_ALL", "LD_LIBRARY_PATH", "PYTHONPATH")


def local_findings(directory: Path, check_s: float = CHECK_S) -> list[ClusterFinding]:
    """The findings of the server in the directory, if any and if readable. If it is down, its start check
    gets `check_s`."""
    try:
        local = look(directory)
        has_server = path_checks.exists(directory / SERVER_FILE)
    except (LocalClusterError, OSError):
        return []
    if not has_server or "gateway" not in local.addresses:
        return []
    host = local.addresses["gateway"].rpartition(":")[0].strip("[]")
    disk = [finding_of(RESTART_BLOCKED, host, f"machine {host}: {text}") for text in _disk_problems(directory)]
    notices = _read_notices(directory)
    if not local.missing:
        return [*(finding_of(kind, host, f"machine {host} {text}") for kind, text in notices or ()), *disk]
    text = f"`flotta server` is not running on {host}"
    problems = _start_problems(directory, check_s)
    if problems is None and _lacks_keyring(directory):
        problems = [f"its keyring {directory / KEYRING_FILE} is missing"]
    if problems:
        text += f", and cannot start: {'; '.join(problems)}"
    elif failure := dict(notices or ()).get(SERVER_DOWN):
        text += f", because it failed: {failure}; correct that, and start it"
    elif notices is not None:
        text += ", and did not shut down cleanly, so it was killed or the machine lost power: start it"
    else:
        text += ": start it, and if that fails, see its log (journalctl -u flotta-server)"
    if problems is None:
        text += f"; `flotta server check` did not finish within {check_s:g} s, so run it to see whether it can start"
    return [finding_of(SERVER_DOWN, host, text), *disk]


def _lacks_keyring(directory: Path) -> bool:
    """Such a machine cannot tell the cluster why it fails, so this must show even if the start check is too slow."""
    try:
        return KEYRING_FILE not in os.listdir(directory)
    except OSError:
        return False


def _read_notices(directory: Path) -> list[tuple[str, str]] | None:
    """Kinds and texts. None: there is no such file, as after a clean stop.

    The file has no severities, so kinds that only a server of another release knows are left to the coordinators.
    """
    try:
        notices = json.loads(read_limited(directory / SERVER_STATE_FILE))["notices"]
        return [(str(notice["kind"]), str(notice["text"])) for notice in notices if notice["kind"] in KINDS]
    except (OSError, ValueError, LookupError, TypeError, RecursionError):
        return None


def _start_problems(directory: Path, check_s: float = CHECK_S) -> list[str] | None:
    """The problems that `flotta server check` finds, if it can run. It needs the permissions of the server's user.
    None: it did not finish in time."""
    command = [sys.executable, "-m", "flotta", "server", "check", "--json", "--data", str(directory.absolute())]
    try:
        check = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            cwd=directory.absolute().anchor,  # `python -m` imports from the current directory
            **_as_owner(directory),
        )
        return [str(problem["text"]) for problem in json.loads(_output_of(check, check_s))["problems"]]
    except subprocess.TimeoutExpired:
        return None
    except (OSError, ValueError, LookupError, TypeError):
        return []


def _output_of(process: subprocess.Popen[bytes], timeout_s: float) -> bytes:
    """The output of a process. `subprocess.run` would wait forever for a killed one that hangs on a disk."""
    try:
        return process.communicate(timeout=timeout_s)[0]
    except BaseException:
        process.kill()
        process.communicate(timeout=KILL_S)
        raise


def _as_owner(directory: Path) -> dict[str, Any]:
    """The arguments with which root starts a process as the directory's owner; none for other users. The owner can
    control that process, so it gets neither root's terminal nor root's environment, which may hold tokens."""
    owner = directory.stat()
    if sys.platform == "win32" or os.geteuid() != 0 or owner.st_uid == 0:
        return {}
    import pwd

    environ = {name: os.environ[name] for name in _KEPT_VARIABLES if name in os.environ}
    try:
        account = pwd.getpwuid(owner.st_uid)
    except KeyError:
        group = owner.st_gid
        groups = []
    else:
        group = account.pw_gid  # the directory's group may be root's
        groups = os.getgrouplist(account.pw_name, group)
        environ["HOME"] = account.pw_dir
    return {"user": owner.st_uid, "group": group, "extra_groups": groups, "env": environ, "start_new_session": True}


def _disk_problems(directory: Path) -> Iterator[str]:
    """The faults that keep a server from writing its notices down."""
    if sys.platform == "win32":
        return  # no server runs there
    try:
        disk = os.statvfs(directory)
    except OSError as error:
        yield f"the disk of {directory} fails: {error.strerror}"
        return
    if disk.f_flag & os.ST_RDONLY:
        yield f"the file system of {directory} is read-only: look for disk errors (dmesg), and mount it read-write"
    elif disk.f_blocks and disk.f_bavail * disk.f_frsize < NO_SPACE_BYTES:
        yield f"the disk of {directory} is full: enlarge it, or free space"
    elif disk.f_files and not disk.f_favail:
        yield f"the disk of {directory} has no inodes left: delete files (df -i)"
