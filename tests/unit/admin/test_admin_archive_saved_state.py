"""Where the next archiver goes on."""

from __future__ import annotations

from pathlib import Path

from flotta_admin.backups.archiver import saved_state
from flotta_admin.backups.archiver.chains import Chains
from flotta_admin.backups.archiver.state import encode
from flotta_backup.format.names import ShardKey, StateName
from flotta_backup.stores.store import FolderStore
from made_archive import MadeArchive, MadeTable

NOW = 1_798_104_600_000


def test_the_round_after_a_state_counts_although_its_changes_end_earlier(tmp_path: Path) -> None:
    """A shard that is a few seconds behind holds back the end of the round."""
    table, key = MadeTable("orders", "t10009"), ShardKey("t10009", 0, 1)
    archive, store, chains = MadeArchive(tmp_path / "archive", [table]), FolderStore(tmp_path / "archive"), Chains()
    chains.tables_are({key.table_id: ("orders", [key])}, NOW)
    chains.begin(key, 10, NOW)
    saved_state.save(store, StateName(NOW, "1a2b"), encode(chains, "c"))
    table.put(NOW - 9_500, b"key", b"value")
    archive.end_round(NOW - 9_000)
    table.put(NOW + 1_000, b"key", b"other")
    archive.end_round(NOW + 2_000)
    found = saved_state.load(store, "c").shards[key]
    assert (found.saved, found.upto) == (12, 12)
