"""Reads from an archive how far earlier archivers were, and stores how far this one is."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from flotta_backup.format import manifest
from flotta_backup.format.frames import FrameReader
from flotta_backup.format.names import ChangesName, FullName, StateName, parse
from flotta_backup.stores.store import Store
from flotta_cluster.errors import PreconditionFailed
from flotta_runtime.logging import get_logger

from flotta_admin.backups.archiver.chains import Chains
from flotta_admin.backups.archiver.state import decode, replay

ROUND_LATE_MS: Final = 60_000
"""The changes of a round end by less than this before the moment at which the round is stored."""


class ForeignArchive(PreconditionFailed):
    """The archive is of another cluster."""


def load(store: Store, cluster_id: str) -> Chains:
    """Blocks. The newest readable state, and what was stored since; without such a state, the archiver begins anew.
    ForeignArchive if it is of another cluster."""
    log = get_logger("admin.archive")
    files = [file.name for file in store.files()]
    names = [parse(name) for name in files]
    states = sorted((name for name in names if isinstance(name, StateName)), key=lambda name: name.time_ms)
    for state in reversed(states):
        try:
            chains, found_id = decode(b"".join(store.read(str(state))))
        except (ValueError, FileNotFoundError) as error:
            log.warning("a state of the archive cannot be read", file=str(state), reason=str(error))
            continue
        _check_cluster(found_id, cluster_id)
        found = set(files)
        for table_id, root in list(chains.roots.items()):
            root_name = parse(root.name)
            if not isinstance(root_name, FullName) or root_name.manifest not in found:
                del chains.roots[table_id]  # somebody has deleted it
        since_ms = state.time_ms - ROUND_LATE_MS
        since = [name for name in names if isinstance(name, ChangesName) and name.upto_ms >= since_ms]
        for name in sorted(since, key=lambda name: name.upto_ms):
            _replay(store, str(name), chains)
        return chains
    for file in files:
        full = parse(file.partition("/")[0])
        if isinstance(full, FullName) and file == full.manifest:
            with suppress(ValueError):  # it is damaged
                _check_cluster(manifest.decode(b"".join(store.read(file))).cluster_id, cluster_id)
                break
    return Chains()


def _check_cluster(found_id: str, cluster_id: str) -> None:
    if found_id != cluster_id:
        raise ForeignArchive(
            f"it is of cluster {found_id}, and this is cluster {cluster_id}: name another folder in the setting archive"
        )


def save(store: Store, name: StateName, document: bytes) -> None:
    """Blocks. Replaces the earlier states of this run."""
    with store.new(str(name)) as file:
        file.write(document)
        file.finish()
    old = [
        file.name
        for file in store.files()
        if isinstance(found := parse(file.name), StateName) and found.run == name.run and found != name
    ]
    store.remove(old)


def _replay(store: Store, name: str, chains: Chains) -> None:
    """A damaged file counts as far as it can be read. Later blocks count if they continue their chain."""
    reader = FrameReader()
    try:
        for piece in store.read(name):
            for block in reader.feed(piece):
                replay(chains, block)
        reader.finish()
    except ValueError as error:
        get_logger("admin.archive").error("a file of the archive is damaged", file=name, reason=str(error))
    except FileNotFoundError:
        return  # another archiver has joined it with others
