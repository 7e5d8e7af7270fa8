"""Snapshot files on disk. A file with its final name is complete.

Files for other replicas are only a cache, and are deleted at the start. The log may rely on a received file until the
state machine durably has its state or a newer one. So the file is kept until then. Functions that use the disk block.
"""

from __future__ import annotations

import errno
import hashlib
import os
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from flotta_runtime import path_checks
from flotta_runtime.process.disk_account import DiskAccount
from flotta_runtime.system import sync_directory, sync_file

from flotta_consensus.api import Failpoints, SnapshotSink, SnapshotSource
from flotta_consensus.core.manifest import SnapshotManifest, built_name, incoming_name, is_superseded
from flotta_consensus.durable_files import make_directory
from flotta_consensus.snapshot_space import measure, stored_bytes

SLICE_BYTES = 256 << 10
SYNC_BYTES = 16 << 20
SIZE_VALID_S = 60
_PART = ".part"


class SnapshotCorrupt(RuntimeError):
    """A received snapshot that the log relies on is missing, cannot be read, or is corrupt."""


class SnapshotFiles:
    """The snapshot files of a data directory."""

    def __init__(
        self, built_dir: Path, incoming_dir: Path, failpoints: Failpoints, account: DiskAccount | None = None
    ) -> None:
        self._account = account or DiskAccount()
        self._refused: dict[int, tuple[int, float]] = {}  # by group: the size that did not fit, and when that expires
        self.built_dir = built_dir
        self.incoming_dir = incoming_dir
        self._failpoints = failpoints

    def prepare(self, pending: Iterable[SnapshotManifest]) -> None:
        """At the start, delete all files but the received ones that must still be installed. SnapshotCorrupt if one of
        these is missing."""
        make_directory(self.built_dir)
        make_directory(self.incoming_dir)
        keep = {incoming_name(item.group, item.index, item.sha256): item for item in pending}
        for name, manifest in keep.items():
            if not path_checks.is_file(self.incoming_dir / name):
                raise SnapshotCorrupt(
                    f"group {manifest.group}: the log needs the snapshot at index {manifest.index}, but its file "
                    f"{self.incoming_dir / name} is missing: replace this node's replica from another node"
                )
        for directory in (self.built_dir, self.incoming_dir):
            for entry in directory.iterdir():
                if directory is self.built_dir or entry.name not in keep:
                    entry.unlink()

    def path_of(self, manifest: SnapshotManifest) -> Path:
        return self.built_dir / built_name(manifest.group, manifest.index)

    def build(self, group: int, source: SnapshotSource) -> SnapshotManifest:
        """Write a frozen state to a durable file, and close the source. An OSError leaves no incomplete file."""
        path = self.built_dir / built_name(group, source.index)
        part = path.with_name(path.name + _PART)
        digest = hashlib.sha256()
        size = 0
        job = f"sending a snapshot of {self._account.name_of(group)}"
        try:
            with part.open("wb", buffering=0) as file:
                for chunk in self._while_fitting(job, group, iter(source.chunks(SLICE_BYTES))):
                    size += len(chunk)
                    append(file.fileno(), chunk, size)
                    digest.update(chunk)
                self._failpoints.reach("consensus.before_snapshot_sync")
                sync_file(file.fileno())
            os.replace(part, path)
            sync_directory(self.built_dir)
        except OSError:
            part.unlink(missing_ok=True)
            raise
        finally:
            self._account.release(job)
            source.close()
        self._failpoints.reach("consensus.after_snapshot_build")
        return SnapshotManifest(group, source.index, size, digest.digest(), path.name)

    def _while_fitting(self, job: str, group: int, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Claim space for each chunk. A snapshot's size is unknown until it is read, so a refused one is read to its
        end. Retries then claim all of it before they write."""
        known_bytes, until_s = self._refused.get(group, (0, 0.0))
        is_known = time.monotonic() < until_s
        written = 0
        for chunk in chunks:
            total = max(written + len(chunk), known_bytes if is_known else 0)
            if not self._account.claim(job, total - written, *measure(self._account, self.built_dir, total)):
                if written or not is_known:
                    self._refused[group] = written + len(chunk) + sum(map(len, chunks)), time.monotonic() + SIZE_VALID_S
                raise OSError(errno.ENOSPC, f"a snapshot of group {group} would fill the disk")
            yield chunk
            written += len(chunk)
        self._refused.pop(group, None)

    def delete_built(self, group: int, first_kept: int) -> None:
        """Delete the files of states before `first_kept`; 0: all. Streams keep reading files that they have opened."""
        for entry in self.built_dir.iterdir():
            if is_superseded(entry.name, group, first_kept):
                entry.unlink(missing_ok=True)

    def feed(self, manifest: SnapshotManifest, sink: SnapshotSink) -> None:
        """Write a received file to the sink. SnapshotCorrupt if a single bit differs, OSError if the sink cannot write,
        as on a full disk. The sink is then aborted."""
        path = self.incoming_dir / incoming_name(manifest.group, manifest.index, manifest.sha256)
        digest = hashlib.sha256()
        size = 0
        job = f"installing a snapshot of group {manifest.group}"
        rows_bytes = 0
        try:
            for chunk in _slices(path):
                # The log relies on this snapshot, so it cannot wait. The receiver has checked that its rows fit.
                rows_bytes = rows_bytes or stored_bytes(path, manifest.size_bytes)
                self._account.reserved[job] = rows_bytes - rows_bytes * size // max(1, manifest.size_bytes)
                digest.update(chunk)
                size += len(chunk)
                sink.write(chunk)
        except (SnapshotCorrupt, OSError):
            sink.abort()
            raise
        finally:
            self._account.release(job)
        if size != manifest.size_bytes or digest.digest() != manifest.sha256:
            sink.abort()
            raise SnapshotCorrupt(
                f"snapshot file {path} is corrupt: it has {size} of {manifest.size_bytes} bytes, or a wrong checksum; "
                "replace this node's replica from another node"
            )

    def delete_incoming(self, group: int, up_to_index: int) -> None:
        """Delete received files: the state machine has these states, or newer ones, durably."""
        for entry in self.incoming_dir.iterdir():
            parts = entry.name.split("-")
            if len(parts) == 3 and parts[0] == str(group) and parts[1].isdigit() and int(parts[1]) <= up_to_index:
                entry.unlink(missing_ok=True)


def _slices(path: Path) -> Iterator[bytes]:
    try:
        with path.open("rb", buffering=0) as file:
            while chunk := file.read(SLICE_BYTES):
                yield chunk
    except OSError as error:
        raise SnapshotCorrupt(f"snapshot file {path} cannot be read: {error.strerror}") from error


def append(descriptor: int, data: bytes, size_after: int) -> None:
    """Write all of `data`, and sync now and then: the log's syncs would wait behind one sync of gigabytes."""
    view = memoryview(data)
    while view:
        view = view[os.write(descriptor, view) :]
    if size_after % SYNC_BYTES < len(data):
        sync_file(descriptor)
