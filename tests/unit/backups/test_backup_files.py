"""The files of a backup: they are read back as written, and any later change is noticed."""

from __future__ import annotations

import errno
import json
import os
import stat
from collections.abc import Callable
from pathlib import Path

import pytest
from flotta_admin.backups.restoring.restore import outcome
from flotta_backup.format import files
from flotta_backup.format.files import BackupCorrupt
from flotta_backup.format.manifest import MANIFEST_FILE, Manifest, SavedTable, ShardFile, decode, document, encode
from flotta_backup.restore_plan import RestoreSpec, targets
from flotta_cluster.errors import InvalidArgument, NotFound, PreconditionFailed
from flotta_cluster.hashing import shard_index
from flotta_runtime.saved_rows import SavedRow, encode_row

pytestmark = pytest.mark.slow

SHARDS = 3
ROWS = [SavedRow(b"key-%d" % n, b"v" * (n * 31 % 5_000), n + 1, 5, 10 + n, 0) for n in range(200)]


def of_shard(index: int) -> list[SavedRow]:
    return [row for row in ROWS if shard_index(row.key, SHARDS) == index]


def write(directory: Path) -> Manifest:
    growing = files.begin(directory)
    shards = []
    for index in range(SHARDS):
        rows = of_shard(index)
        file = files.RowFile(growing / f"shard-{index:05}.rows")
        file.write(b"thrown away")
        file.begin_again()
        for row in rows:
            file.write(encode_row(row))
        shards.append(
            ShardFile(
                shard_id=f"shard-{index}",
                shard_index=index,
                shard_count=SHARDS,
                epoch=1,
                applied_index=500,
                revision=500,
                group_time_ms=1_000,
                rows=len(rows),
                sha256=file.finish(),
                file_bytes=file.file_bytes,
            )
        )
    table = SavedTable(name="default", table_id="default", num_shards=SHARDS, replication_factor=3, shards=shards)
    manifest = Manifest(cluster_id="c", map_version=9, begun_ms=1, ended_ms=2, tables=[table])
    files.complete(directory, encode(manifest))
    return manifest


def read(directory: Path) -> list[SavedRow]:
    manifest = files.read_manifest(directory)
    return [row for shard in manifest.shards for rows in files.read_rows(directory, shard) for row in rows]


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    write(tmp_path / "b")
    return tmp_path / "b"


@pytest.mark.parametrize(
    ("folder", "made", "file"),
    [(0o700, 0o700, 0o600), (0o755, 0o750, 0o640), (0o1777, 0o770, 0o660), (0o2775, 0o2770, 0o660)],
)
def test_backup_inherits_the_permissions_of_owner_and_group(tmp_path: Path, folder: int, made: int, file: int) -> None:
    """Whatever the umask is. Other users get none."""
    tmp_path.chmod(folder)
    for umask in (0o077, 0o000):
        before = os.umask(umask)
        try:
            write(tmp_path / f"daily-{umask}" / "b")
        finally:
            os.umask(before)
        modes = {stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / f"daily-{umask}").rglob("*")}
        assert modes == {made, file}


def test_a_written_backup_is_read_back(backup: Path) -> None:
    manifest = files.read_manifest(backup)
    assert sorted(read(backup)) == sorted(ROWS)
    [table] = manifest.tables
    assert (manifest.rows, manifest.revision, table.group_time_ms) == (len(ROWS), 500, 1_000)
    assert manifest.file_bytes == sum(path.stat().st_size for path in backup.glob("*.rows"))
    assert not files.partial(backup).exists()


def test_an_incomplete_backup_is_not_found(tmp_path: Path) -> None:
    growing = files.begin(tmp_path / "b")
    files.RowFile(growing / "shard-00000.rows").finish()
    with pytest.raises(NotFound, match="no complete backup"):
        files.read_manifest(tmp_path / "b")
    assert list(files.begin(tmp_path / "b").iterdir()) == []
    files.remove(tmp_path / "b", completed=False)
    assert list(tmp_path.iterdir()) == []


def flip(path: Path, at: int) -> None:
    content = bytearray(path.read_bytes())
    content[at] ^= 0x40
    path.write_bytes(content)


def test_a_flipped_bit_in_any_file_is_found(backup: Path) -> None:
    for path in sorted(backup.iterdir()):
        whole = path.read_bytes()
        for at in (*range(80), len(whole) // 2, len(whole) - 2):
            flip(path, at)
            with pytest.raises(BackupCorrupt):
                read(backup)
            path.write_bytes(whole)
    assert len(read(backup)) == len(ROWS)


def cut(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-1])


def grow(path: Path) -> None:
    path.write_bytes(path.read_bytes() + b"x")


@pytest.mark.parametrize("harm", [cut, grow, Path.unlink, lambda path: path.write_bytes(b"")])
def test_wrong_length_or_missing_file_counts_as_corruption(backup: Path, harm: Callable[[Path], object]) -> None:
    harm(backup / "shard-00001.rows")
    with pytest.raises(BackupCorrupt, match=r"shard-00001\.rows"):
        read(backup)


def test_swapped_files_count_as_corruption(backup: Path) -> None:
    first, second = backup / "shard-00000.rows", backup / "shard-00001.rows"
    content = first.read_bytes()
    first.write_bytes(second.read_bytes())
    second.write_bytes(content)
    with pytest.raises(BackupCorrupt):
        read(backup)


@pytest.mark.parametrize(
    ("change", "complaint"),
    [
        ({"num_shards": 4}, "each of its 4 shards once"),
        ({"shards": []}, "each of its 3 shards once"),
        ({"rows": 1}, "rows: Extra inputs"),
        ({"map_version": -1}, "map_version: "),
        ({"replication_factor": "3"}, "replication_factor: "),
    ],
)
def test_an_inconsistent_manifest_is_refused(backup: Path, change: dict[str, object], complaint: str) -> None:
    """Even with a correct checksum."""
    content = json.loads((backup / MANIFEST_FILE).read_bytes())["content"]
    (backup / MANIFEST_FILE).write_bytes(document({**content, **change}))
    with pytest.raises(BackupCorrupt, match=complaint):
        files.read_manifest(backup)


def test_newer_formats_and_other_documents_have_distinct_errors(backup: Path) -> None:
    later = json.loads((backup / MANIFEST_FILE).read_bytes())
    later["flotta_backup"] = 4
    for text, complaint in (
        (json.dumps(later), "its format is 4, but this release reads 1 to 3"),
        ("{}", "not the manifest of a Flotta backup"),
        ("[" * 100_000, "not JSON"),
        ("nonsense", "not JSON"),
    ):
        with pytest.raises(ValueError, match=complaint):
            decode(text.encode())


def test_outcome_reports_timestamps_in_the_future(tmp_path: Path) -> None:
    manifest = write(tmp_path / "b")
    planned_tables, newest_ms = targets(manifest, RestoreSpec()), 1_000
    assert "ahead" not in outcome(manifest, planned_tables, newest_ms - 60_000)
    assert outcome(manifest, planned_tables, newest_ms - 7_200_000).endswith(
        "; its times are 7200 s ahead of this machine's clock"
    )


def test_a_backup_that_may_not_be_durable_is_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def sync(directory: Path) -> None:
        if directory == tmp_path:
            raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(files, "sync_directory", sync)
    with pytest.raises(OSError, match="Input/output"):
        write(tmp_path / "b")
    assert os.listdir(tmp_path) == []


FORMAT_1 = """{
 "flotta_backup": 1,
 "sha256": "67fbfd79f4d4d687dbd286fe43c7aa8ddb7d85c75b7e70374c829b0fe2e3cdbf",
 "content": {
  "format": 1,
  "cluster_id": "c",
  "table": "default",
  "map_version": 9,
  "num_shards": 1,
  "replication_factor": 3,
  "begun_ms": 1,
  "ended_ms": 2,
  "shards": [
   {
    "shard_id": "shard-0",
    "shard_index": 0,
    "shard_count": 1,
    "epoch": 1,
    "applied_index": 5,
    "revision": 5,
    "group_time_ms": 9,
    "rows": 0,
    "file_bytes": 20,
    "sha256": "0000000000000000000000000000000000000000000000000000000000000000"
   }
  ]
 }
}
"""
"""As the first releases write and read it."""


def saved(name: str, table_id: str, shards: int = 1, **more: object) -> SavedTable:
    prefix = "shard" if table_id == "default" else table_id
    numbers = {"epoch": 1, "applied_index": 5, "revision": 5, "group_time_ms": 9, "rows": 0, "file_bytes": 20}
    made = [
        ShardFile(shard_id=f"{prefix}-{index}", shard_index=index, shard_count=shards, sha256="0" * 64, **numbers)
        for index in range(shards)
    ]
    return SavedTable.model_validate(
        {"name": name, "table_id": table_id, "num_shards": shards, "replication_factor": 3, "shards": made, **more}
    )


def of(*tables: SavedTable) -> Manifest:
    return Manifest(cluster_id="c", map_version=9, begun_ms=1, ended_ms=2, tables=list(tables))


def test_a_backup_of_default_alone_keeps_the_first_format() -> None:
    only = of(saved("default", "default"))
    assert encode(only).decode() == FORMAT_1
    assert decode(FORMAT_1.encode()) == only


def test_a_backup_of_other_tables_has_the_second_format() -> None:
    default, orders = saved("default", "default", 2), saved("my orders", "t10002", 3)
    for tables in ([default, orders], [orders]):
        written = encode(of(*tables))
        assert json.loads(written)["flotta_backup"] == 2, "or earlier releases would misread it"
        decoded = decode(written)
        assert decoded.tables == tables
    assert [shard.file for shard in decoded.shards] == [f"t10002-{index:05}.rows" for index in range(3)]
    tagged = saved("people", "g10004", 2)
    written = encode(of(default, tagged))
    assert json.loads(written)["flotta_backup"] == 3, "or releases without tags would call it corrupt"
    assert decode(written).tables == [default, tagged]


@pytest.mark.parametrize(
    ("change", "complaint"),
    [
        ({"table_id": "../etc"}, "table_id: "),
        ({"table_id": "t7"}, "does not belong to t7"),
        ({"num_shards": 3}, "each of its 3 shards once"),
        ({"colour": "red"}, "colour: Extra inputs"),
    ],
)
def test_an_inconsistent_table_is_refused(change: dict[str, object], complaint: str) -> None:
    content = json.loads(encode(of(saved("default", "default"), saved("orders", "t10002", 2))))["content"]
    content["tables"][1] |= change
    with pytest.raises(ValueError, match=complaint):
        decode(document(content))


def test_request_chooses_names_and_sizes_of_restored_tables() -> None:
    both = of(saved("default", "default", 4), saved("orders", "t10002", 2))

    def made(ordered: RestoreSpec) -> list[tuple[str, int, int]]:
        return [(target.name, target.num_shards, target.replication_factor) for target in targets(both, ordered)]

    assert made(RestoreSpec()) == [("default", 4, 3), ("orders", 2, 3)]
    assert made(RestoreSpec(num_shards=16, replication_factor=1)) == [("default", 16, 1), ("orders", 2, 1)]
    assert made(RestoreSpec(["orders"], {"orders": "old"}, num_shards=5)) == [("old", 5, 3)]
    assert made(RestoreSpec(["default"], {"default": "old"})) == [("old", 4, 3)]
    assert made(RestoreSpec(names={"default": "orders", "orders": "default"}, num_shards=7)) == [
        ("orders", 4, 3),
        ("default", 7, 3),
    ]


def test_an_impossible_restore_is_refused() -> None:
    odd = of(saved("a", "t10001"), saved("b", "t10002"), saved("c", "t10003", options={"ttl_ms": 5}))
    for ordered, kind, words in (
        (RestoreSpec(["x"]), NotFound, "tables: the backup has no table 'x'; it has a, b, c"),
        (RestoreSpec(), PreconditionFailed, "tables: c has the option ttl_ms, which this release does not know"),
        (RestoreSpec(["a"], {"b": "x"}), InvalidArgument, "names: 'b' is not among the tables"),
        (RestoreSpec(["a", "b"], {"b": "a"}), InvalidArgument, "names: two tables would get the same name"),
        (RestoreSpec(["a"], {"a": "x/y"}), InvalidArgument, "names: a name must be printable text without '/'"),
        (
            RestoreSpec(["a", "b"], num_shards=3),
            InvalidArgument,
            "num_shards: it applies to default or to a single table",
        ),
    ):
        with pytest.raises(kind, match=words):
            targets(odd, ordered)
