"""The identity of a data directory: its ids, its lock, and the record of its peers.

Each directory gets a random store id when it is created. A node that comes back with an empty directory has another
one, so peers that knew it refuse it under its old number: a voter that has forgotten its votes would break Raft.

The text of each error is a sentence for an operator.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
import threading
import time
import uuid
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from flotta_runtime import path_checks
from flotta_runtime.errors import OperatorError

from flotta_consensus.api import Failpoints, NoFailpoints
from flotta_consensus.core.starts import Start, StartError, make_start
from flotta_consensus.durable_files import DISK, SmallFiles, make_directory, replace_file
from flotta_consensus.start_file import StartFile

IDENTITY_FILE = "identity.json"
OLDER_COPY_FILE = "older-copy"  # marks the data directory of a coordinator
PEERS_FILE = "peers.json"
LOCK_FILE = "lock"
LOOKS_MAX = 100
LOOK_AGAIN_S = 0.01
_FORMAT = 1
_FORMAT_WITH_LEVEL = 2  # of the identity file: releases that would ignore its `used_level` refuse it
_NODE_ID = re.compile(r"^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$")


class IdentityError(OperatorError):
    """A data directory cannot be used, or the identity of a peer is refused. The text is a sentence for an operator."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The ids of a data directory: its node, store and cluster.

    `cluster_id` is empty and `node_num` 0 until the process is part of a cluster.
    """

    node_id: str
    store_id: str
    cluster_id: str = ""
    node_num: int = 0


@dataclass(frozen=True, slots=True)
class Stored:
    """The content of a data directory's identity file."""

    identity: Identity
    formed: bool  # groups were created here
    used_level: int = 0  # these two are explained in `levels.py`; 0: none is recorded
    held_level: int = 0


class DataDirectory:
    """A data directory that is locked until `close`."""

    def __init__(
        self,
        path: Path,
        lock: int,
        stored: Stored,
        start: StartFile,
        *,
        is_new: bool,
        failpoints: Failpoints,
        files: SmallFiles = DISK,
    ) -> None:
        self.path = path
        self.start = start
        self.is_new = is_new  # this start created the identity
        self._lock = lock
        self._stored = stored
        self._failpoints = failpoints
        self.peers = PeerBook(path / PEERS_FILE, files)

    @classmethod
    def open(
        cls,
        path: Path,
        node_id: str,
        *,
        new_store_id: Callable[[], str] = lambda: uuid.uuid4().hex,
        failpoints: Failpoints | None = None,
    ) -> DataDirectory:
        """Lock the directory and read its identity. An empty directory gets a new one, durably."""
        if not _NODE_ID.match(node_id):
            raise IdentityError(f"node id '{node_id}' must be 1 to 128 letters, digits, '.', '_' or '-'")
        points = failpoints or NoFailpoints()
        try:
            if path_checks.is_file(path):
                raise IdentityError(f"data directory {path} is a file; name a directory")
            make_directory(path)
            return cls._open(path, node_id, new_store_id, points)
        except OSError as error:
            where = f" ({error.filename})" if error.filename and Path(error.filename) != path else ""
            raise IdentityError(f"data directory {path} cannot be used: {error.strerror}{where}") from error

    @classmethod
    def _open(cls, path: Path, node_id: str, new_store_id: Callable[[], str], points: Failpoints) -> DataDirectory:
        lock = _take_lock(path)
        try:
            stored = _read_identity(path, node_id)
            is_new = stored is None
            if stored is None:
                _refuse_foreign_files(path)
                stored = Stored(Identity(node_id, new_store_id()), formed=False)
                points.reach("consensus.before_identity_write")
                _write_identity(path, stored)
                points.reach("consensus.after_identity_write")
            return cls(path, lock, stored, StartFile.begin(path), is_new=is_new, failpoints=points)
        except StartError as error:
            os.close(lock)
            raise IdentityError(str(error)) from error
        except BaseException:
            os.close(lock)
            raise

    @property
    def identity(self) -> Identity:
        return self._stored.identity

    @property
    def formed(self) -> bool:
        return self._stored.formed

    @property
    def stored(self) -> Stored:
        return self._stored

    def store_levels(self, used_level: int, held_level: int) -> None:
        self._store(replace(self._stored, used_level=used_level, held_level=held_level))

    def adopt(self, cluster_id: str, node_num: int) -> Identity:
        """Become part of a cluster, durably. IdentityError if the directory belongs to another cluster or number."""
        mine = self.identity
        if not cluster_id or not 0 < node_num < 1 << 32:
            raise IdentityError(
                f"a cluster id and a node number from 1 to {2**32 - 1} are needed, not '{cluster_id}' and {node_num}"
            )
        if mine.cluster_id and mine.cluster_id != cluster_id:
            raise IdentityError(
                f"data directory {self.path} belongs to cluster {mine.cluster_id}, not to cluster {cluster_id}"
            )
        if mine.node_num and mine.node_num != node_num:
            raise IdentityError(f"data directory {self.path} belongs to node number {mine.node_num}, not to {node_num}")
        adopted = replace(mine, cluster_id=cluster_id, node_num=node_num)
        if adopted != mine:
            self._store(replace(self._stored, identity=adopted))
        return adopted

    def mark_formed(self) -> None:
        """Call this once the first group is durable. Later starts then know that the directory must have data."""
        if not self.formed:
            self._store(replace(self._stored, formed=True))

    def require_log(self, groups: int) -> None:
        """Stop the start if groups were created here, but the log has none."""
        if self.formed and groups == 0:
            raise IdentityError(
                f"data directory {self.path} took part in cluster {self.identity.cluster_id}, but its Raft log is "
                "missing: restore it, or remove the node and add it again with an empty directory"
            )

    def find_lost_file(self) -> str | None:
        """The identity file if it is gone, or the directory if another one has taken its place. Blocks."""
        if not path_checks.exists(self.path / IDENTITY_FILE):
            return str(self.path / IDENTITY_FILE)
        try:
            is_same = os.path.samestat(os.fstat(self._lock), (self.path / LOCK_FILE).stat())
        except FileNotFoundError:  # the next start needs no lock file
            return None
        return None if is_same else str(self.path)

    def close(self) -> None:
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    def _store(self, stored: Stored) -> None:
        self._failpoints.reach("consensus.before_identity_write")
        _write_identity(self.path, stored)
        self._stored = stored
        self._failpoints.reach("consensus.after_identity_write")


@dataclass(frozen=True, slots=True)
class PeerRecord:
    """A node's record of one peer.

    `level` and `start` are None until the peer has reported them. Early releases report level 0, and no start.
    """

    node_id: str
    store_id: str
    level: int | None = None
    start: Start | None = None  # the newest


class PeerBook:
    """The record of a node's peers, in `peers.json`: the store id, release level (`levels.py`) and newest start of
    each.

    A peer is recorded durably before its first message counts. A node number belongs to one store for ever: if it comes
    back with another store, its node has lost its disk, or another process uses the number by mistake.

    Any thread may call the methods.
    """

    def __init__(self, path: Path, files: SmallFiles = DISK) -> None:
        self._path = path
        self._files = files
        self._by_num = _read_peers(path, files) if files.exists(path) else {}
        self._is_unsaved = False
        self._writing = threading.Lock()

    def store_of_node(self, node_id: str, node_num: int = 0) -> str:
        """The recorded store id of a node id, or empty. A node that was replaced has several numbers: the newest
        counts. The result is also empty for a `node_num` above the newest, since its process is not recorded yet."""
        newest = max((number for number, record in self._by_num.items() if record.node_id == node_id), default=0)
        return self._by_num[newest].store_id if newest and node_num <= newest else ""

    def numbers(self) -> tuple[int, ...]:
        return tuple(self._by_num)

    def check(self, node_num: int, node_id: str, store_id: str) -> bool:
        """Whether this peer is recorded. IdentityError if its number is recorded with another node id or store id."""
        known = self._by_num.get(node_num)
        if known is None:
            return False
        if (known.node_id, known.store_id) != (node_id, store_id):
            raise IdentityError(
                f"node number {node_num} is recorded as {known.node_id} with store {known.store_id}, "
                f"not as {node_id} with store {store_id}: a node that lost its data directory must be replaced, "
                "it cannot come back under its old identity"
            )
        return True

    def record(self, node_num: int, node_id: str, store_id: str, level: int | None = None) -> None:
        """Check a peer, and record it durably if it is new. Blocks for an fsync then."""
        if not 0 < node_num < 1 << 32 or not node_id or not store_id:
            raise IdentityError(
                f"a peer has an invalid identity: node id '{node_id}', number {node_num}, store '{store_id}'"
            )
        with self._writing:
            if not self.check(node_num, node_id, store_id):
                self._write({**self._by_num, node_num: PeerRecord(node_id, store_id, level)})

    def level_of(self, node_num: int) -> int | None:
        known = self._by_num.get(node_num)
        return known.level if known is not None else None

    def start_of(self, node_num: int) -> Start | None:
        known = self._by_num.get(node_num)
        return known.start if known is not None else None

    def update(self, node_num: int, **changes: Any) -> None:
        """Store the `level` or the newest `start` of a recorded peer. Blocks for an fsync if it is new."""
        with self._writing:
            updated = replace(self._by_num[node_num], **changes)
            if updated != self._by_num[node_num]:
                self._write({**self._by_num, node_num: updated})

    def note_start(self, node_num: int, start: Start) -> None:
        """Remember the raised number of a recorded start. Each peer sends one every minute, so it is only stored with
        the next other change, or by `flush`. Blocks while another thread stores one."""
        with self._writing:
            self._by_num = {**self._by_num, node_num: replace(self._by_num[node_num], start=start)}
            self._is_unsaved = True

    def flush(self) -> None:
        """Store what `note_start` has remembered. Blocks for an fsync."""
        with self._writing:
            if self._is_unsaved:
                self._write(self._by_num)

    def _write(self, by_num: dict[int, PeerRecord]) -> None:
        rows = {
            str(number): {name: value for name, value in asdict(peer).items() if value is not None}
            for number, peer in sorted(by_num.items())
        }
        self._files.replace(self._path, json.dumps({"format": _FORMAT, "peers": rows}, indent=1).encode())
        self._by_num = by_num
        self._is_unsaved = False


def _take_lock(path: Path) -> int:
    lock = os.open(path / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    if not _is_locked(lock):
        holder = os.pread(lock, 32, 0).decode(errors="replace").strip()
        os.close(lock)
        if holder == str(os.getpid()):
            raise IdentityError(f"data directory {path} is already in use by this process: close it there first")
        by = f" (process {holder})" if holder.isdigit() else ""
        raise IdentityError(f"data directory {path} is in use by another process{by}")
    content = os.pread(lock, 32, 0)
    if content and not content.strip().isdigit():
        os.close(lock)
        raise IdentityError(f"data directory {path} has a file '{LOCK_FILE}' that is not Flotta's")
    os.ftruncate(lock, 0)
    os.pwrite(lock, str(os.getpid()).encode(), 0)
    return lock


def _is_locked(lock: int) -> bool:
    """Lock the file for this process alone. False if another one uses the directory. Clients that only look whether
    one does share a lock for a moment, which is waited for."""
    for _ in range(LOOKS_MAX):
        with contextlib.suppress(OSError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError:
            return False
        fcntl.flock(lock, fcntl.LOCK_UN)
        time.sleep(LOOK_AGAIN_S)
    return False


def _refuse_foreign_files(path: Path) -> None:
    ours = {LOCK_FILE, IDENTITY_FILE + ".new", "lost+found", ".DS_Store"}
    foreign = sorted(entry.name for entry in path.iterdir() if entry.name not in ours)
    if foreign:
        raise IdentityError(
            f"data directory {path} has no {IDENTITY_FILE}, but is not empty (it has '{foreign[0]}'): "
            "use an empty directory"
        )


def read_stored(path: Path) -> Stored | None:
    """The identity file of a directory, which may be in use. None if it has none."""
    file = path / IDENTITY_FILE
    if not path_checks.exists(file):
        return None
    row = _read_json(file, formats=(_FORMAT, _FORMAT_WITH_LEVEL))
    try:
        identity = Identity(
            node_id=str(row["node_id"]),
            store_id=str(row["store_id"]),
            cluster_id=str(row["cluster_id"]),
            node_num=int(row["node_num"]),
        )
        return Stored(identity, bool(row["formed"]), int(row.get("used_level", 0)), int(row.get("held_level", 0)))
    except (KeyError, TypeError, ValueError) as error:
        raise IdentityError(f"{file} is not a valid identity file: {error!r}") from error


def _read_identity(path: Path, node_id: str) -> Stored | None:
    stored = read_stored(path)
    if stored is None:
        return None
    identity = stored.identity
    if identity.node_id != node_id:
        advice = "correct the node id, or use another directory"
        if not identity.cluster_id:
            advice = f"it has never joined a cluster, so empty it to use it for {node_id}"
        raise IdentityError(
            f"data directory {path} belongs to node {identity.node_id}, not to node {node_id}: {advice}"
        )
    return stored


def _write_identity(path: Path, stored: Stored) -> None:
    row = {"format": _FORMAT, **asdict(stored.identity), "formed": stored.formed}
    if stored.used_level:
        row |= {"format": _FORMAT_WITH_LEVEL, "used_level": stored.used_level}
    if stored.held_level:
        row["held_level"] = stored.held_level
    replace_file(path / IDENTITY_FILE, json.dumps(row, indent=1).encode())


def _read_peers(path: Path, files: SmallFiles) -> dict[int, PeerRecord]:
    row = _read_json(path, files)
    try:
        return {
            int(number): PeerRecord(
                str(peer["node_id"]),
                str(peer["store_id"]),
                int(peer["level"]) if "level" in peer else None,
                make_start(**peer["start"]) if "start" in peer else None,
            )
            for number, peer in row["peers"].items()
        }
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise IdentityError(f"{path} is not a valid record of peers: {error!r}") from error


def _read_json(path: Path, files: SmallFiles = DISK, formats: tuple[int, ...] = (_FORMAT,)) -> dict[str, Any]:
    try:
        row = json.loads(files.read(path))
    except (OSError, ValueError, RecursionError) as error:
        raise IdentityError(f"{path} cannot be read: {error}") from error
    if not isinstance(row, dict) or row.get("format") not in formats:
        raise IdentityError(f"{path} has a format that this release does not know: use the release that wrote it")
    return row
