"""Writes files that appear complete or not at all, and are never more accessible than the ones they replace."""

from __future__ import annotations

import errno
import os
import secrets
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

from flotta_runtime import path_checks
from flotta_runtime.system import sync_directory, sync_file

_ACL = "system.posix_acl_access"
_REPLACE_PAUSES_S = (0.01, 0.04, 0.15, 0.3, 0.5, 1.0) if sys.platform == "win32" else ()


@contextmanager
def atomic_file(path: Path) -> Iterator[BinaryIO]:
    """The file to write within the block. Its name leads to the earlier content until the block has ended without an
    error. If the name is a link, the link stays."""
    path = path.resolve()
    beside = path.with_name(f"{path.name}.{secrets.token_hex(4)}.part")  # two writers must not share it
    inherits = os.name != "nt" and path_checks.exists(path)
    try:
        with open(beside, "xb", opener=partial(os.open, mode=0o600 if inherits else 0o666)) as file:
            if inherits:
                _copy_permissions(path, beside)
            yield file
            file.flush()
            sync_file(file.fileno())
        _replace(beside, path)
    except BaseException:
        beside.unlink(missing_ok=True)
        raise
    if os.name != "nt":  # Windows cannot sync a directory
        sync_directory(path.parent)


def _copy_permissions(source: Path, target: Path) -> None:
    """Copy the owner, group and mode, as far as this user may. Another group gets no access."""
    status = source.stat()
    mode = stat.S_IMODE(status.st_mode) & 0o777
    has_same_group = _change_owner(target, status.st_uid, status.st_gid) or _change_owner(target, -1, status.st_gid)
    if has_same_group:
        _copy_acl(source, target)
    target.chmod(mode if has_same_group else mode & ~stat.S_IRWXG)


def _change_owner(path: Path, user: int, group: int) -> bool:
    try:
        os.chown(path, user, group)
    except OSError:  # only root may give files away, and some file systems have no owners
        return False
    return True


def _copy_acl(source: Path, target: Path) -> None:
    """With an ACL, the group's bits are a limit for its entries. Without it, they would open the file to the group."""
    if sys.platform != "linux":
        return
    if _has_acl(source):
        os.setxattr(target, _ACL, os.getxattr(source, _ACL))
    elif _has_acl(target):  # the directory's default
        os.removexattr(target, _ACL)


def _has_acl(path: Path) -> bool:
    try:
        return sys.platform == "linux" and _ACL in os.listxattr(path)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return False


def _replace(source: Path, target: Path) -> None:
    """Windows refuses while either file is open, and virus scanners briefly open each new file."""
    for pause_s in _REPLACE_PAUSES_S:
        with suppress(PermissionError):
            return os.replace(source, target)
        time.sleep(pause_s)
    return os.replace(source, target)
