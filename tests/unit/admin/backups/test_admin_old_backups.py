"""`flotta backup --keep`: which backups a new one replaces, and that nothing else is ever removed."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest
from flotta_admin.backups.saving import old_backups
from flotta_admin.backups.saving.backup import Backup
from flotta_admin.backups.saving.retention import OldBackup, outdated
from flotta_backup import trials
from flotta_backup.format import files
from flotta_backup.format.manifest import Manifest, encode
from flotta_backup.trials import Trial, remember
from flotta_cluster.errors import InvalidArgument, Unavailable
from flotta_proto.flotta import operator_pb2 as pb

from tests.harness.backups.made_archive import MadeArchive, MadeTable
from tests.harness.waiting import until
from tests.unit.admin.copier_fakes import Coordinators, copier_of, quickly, under_way, write

__all__ = ["quickly"]  # the fixture
DAY_MS = 86_400_000
NOW_MS = 20_000 * DAY_MS


def old(name: str, days: int, *tables: str, is_good: bool = False, cluster_id: str = "c") -> OldBackup:
    names = frozenset(tables or ("default", "orders"))
    return OldBackup(name, f"sha of {name}", cluster_id, NOW_MS - days * DAY_MS, names, is_good)


@pytest.mark.parametrize(
    ("found", "removed"),
    [
        ([old("a", 8), old("b", 9), old("c", 6), old("d", 7)], ["b", "a"]),
        ([old("a", 8, cluster_id="another"), old("b", 8)], ["b"]),
        ([old("a", 8), old("needed", 8)], ["a"]),
        ([old("a", 9, is_good=True), old("b", 8, is_good=True), old("c", 8)], ["a", "c"]),
        ([old("a", 9, is_good=True), old("b", 2, is_good=True)], ["a"]),
        ([old("a", 9, is_good=True), old("b", 8, "orders", is_good=True)], []),
        ([old("a", 9, "dropped", is_good=True)], ["a"]),
        ([OldBackup("a", "a", "c", 1, frozenset(["default"]))], []),  # its time is unknown
    ],
)
def test_which_backups_a_new_one_replaces(found: list[OldBackup], removed: list[str]) -> None:
    chosen = outdated(found, "c", ["default", "orders"], ["sha of needed"], NOW_MS - 7 * DAY_MS, has_all=True)
    assert [one.name for one in chosen] == removed


def test_partial_backup_does_not_replace_one_with_other_tables() -> None:
    found = [old("all", 9), old("orders", 9, "orders")]
    chosen = outdated(found, "c", ["orders"], [], NOW_MS - 7 * DAY_MS, has_all=False)
    assert [one.name for one in chosen] == ["orders"]


def test_backups_from_before_a_rollback_or_restore_go_by_age_and_cluster_alone(tmp_path: Path) -> None:
    """All have the same table id, revision and map version."""
    for name, cluster_id, days in (("expired", "c", 8), ("rolled back", "c", 6), ("restored from", "former", 9)):
        archive = MadeArchive(tmp_path / "made", [MadeTable(f"table-{days}", "t10009")], cluster_id=cluster_id)
        ended_ms = NOW_MS - days * DAY_MS
        archive.save(ended_ms - 1_000, ended_ms).rename(tmp_path / name)
    found = old_backups.beside(tmp_path / "new")
    assert len(found) == 3
    chosen = outdated(found, "c", ["orders"], [], NOW_MS - 7 * DAY_MS, has_all=True)
    assert [backup.name for backup in chosen] == ["expired"]


class Remembering(Coordinators):
    """They know of interrupted restores from these backups."""

    def __init__(self, *backups: str) -> None:
        super().__init__()
        self.backups = backups

    async def unfinished(self) -> pb.ListUnfinishedResponse:
        tables = [pb.ListUnfinishedResponse.Table(backup=backup) for backup in self.backups]
        return pb.ListUnfinishedResponse(tables=tables, available=True)


def made(directory: Path, ended_ms: int) -> Path:
    files.complete(directory, encode(write(directory).model_copy(update={"ended_ms": ended_ms})))
    return directory


@pytest.fixture
def now(monkeypatch: pytest.MonkeyPatch) -> None:
    """New backups end now."""

    async def save(self: Backup, client: Any, copied: Any) -> tuple[Manifest, str]:
        return write(self._directory).model_copy(update={"ended_ms": NOW_MS}), ""

    monkeypatch.setattr(Backup, "_save_tables", save)


async def backed_up(coordinators: Coordinators, root: Path, name: str = "sunday", keep_ms: int = 7 * DAY_MS) -> pb.Job:
    await copier_of(coordinators, root).begin_backup(name, keep_ms=keep_ms)
    await until(lambda: not under_way(1))
    return coordinators.begun[1]


@pytest.mark.usefixtures("now")
async def test_only_old_backups_are_removed_and_reported(tmp_path: Path) -> None:
    week_ago = NOW_MS - 7 * DAY_MS
    for name, before_ms in (("monday", 3), ("tuesday", 2), ("friday", 1), ("saturday", 4)):
        made(tmp_path / name, week_ago - before_ms)
    made(tmp_path / "march", week_ago)
    remember(tmp_path / "monday", Trial(files.fingerprint(tmp_path / "monday"), 5, NOW_MS, "it was damaged"))
    remember(tmp_path / "friday", Trial(files.fingerprint(tmp_path / "friday"), 5, NOW_MS))
    MadeArchive(tmp_path / "july", [MadeTable("orders", "t10009")]).save(1_000, 2_000)
    (tmp_path / "april").mkdir()
    (tmp_path / "may").mkdir()
    (tmp_path / "may" / "manifest.json").write_text("{")
    (tmp_path / "elsewhere").mkdir()
    made(tmp_path / "elsewhere" / "monday", 9)
    (tmp_path / "june").symlink_to(tmp_path / "elsewhere" / "monday")
    kept = {*os.listdir(tmp_path), "sunday"} - {"monday", "monday.tried", "tuesday"}
    operation = await backed_up(Remembering(files.fingerprint(tmp_path / "saturday")), tmp_path)
    assert (operation.status, operation.outcome.partition("; ")[2]) == (
        "DONE",
        "removed as too old: monday, tuesday",
    )
    assert set(os.listdir(tmp_path)) == kept
    assert (tmp_path / "elsewhere" / "monday" / "manifest.json").exists()


@pytest.mark.usefixtures("now")
@pytest.mark.parametrize(
    ("minutes", "confirmed", "removes"), [(12, False, False), (120, False, False), (12, True, True), (180, False, True)]
)
async def test_retention_that_might_mean_months_removes_nothing_until_confirmed(
    tmp_path: Path, minutes: int, confirmed: bool, removes: bool
) -> None:
    made(tmp_path / "november", NOW_MS - 30 * DAY_MS)
    coordinators = Remembering()
    await copier_of(coordinators, tmp_path).begin_backup("december", keep_ms=minutes * 60_000, confirm_keep=confirmed)
    await until(lambda: not under_way(1))
    operation = coordinators.begun[1]
    assert (operation.status, "add --confirm-keep" in operation.outcome) == ("DONE", not removes)
    assert sorted(os.listdir(tmp_path)) == (["december"] if removes else ["december", "november"])


@pytest.mark.usefixtures("now")
async def test_backup_inside_an_archive_removes_no_archive_files(tmp_path: Path) -> None:
    archive = MadeArchive(tmp_path / "archive", [MadeTable("orders", "t10009")])
    full = archive.save(1_000, 2_000)
    assert (await backed_up(Remembering(), tmp_path, "archive/new")).status == "DONE"
    assert full.exists()


@pytest.mark.usefixtures("now")
async def test_backup_cancelled_at_the_last_moment_removes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    coordinators, complete = Remembering(), files.complete
    made(tmp_path / "monday", 5)

    def cancelled(directory: Path, document: bytes) -> None:
        complete(directory, document)
        coordinators.begun[1].status = "CANCELLED"

    monkeypatch.setattr(files, "complete", cancelled)
    await backed_up(coordinators, tmp_path)
    assert os.listdir(tmp_path) == ["monday"]


@pytest.mark.usefixtures("now")
async def test_backup_that_replaced_others_is_kept_even_if_cancelled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    coordinators, remove = Remembering(), old_backups.remove
    made(tmp_path / "monday", 5)

    def cancelled(directory: Path) -> None:
        remove(directory)
        coordinators.begun[1].status = "CANCELLED"

    monkeypatch.setattr(old_backups, "remove", cancelled)
    await backed_up(coordinators, tmp_path)
    assert os.listdir(tmp_path) == ["sunday"]


@pytest.mark.usefixtures("now")
async def test_failed_folder_removal_is_reported_and_the_backup_succeeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refused(directory: Path) -> None:
        raise PermissionError(13, "Permission denied", str(directory))

    made(tmp_path / "monday", 5)
    monkeypatch.setattr(old_backups, "remove", refused)
    operation = await backed_up(Remembering(), tmp_path)
    expected = f"old backups could not be removed: Permission denied: {tmp_path / 'monday'}"
    assert (operation.status, operation.outcome.partition("; ")[2]) == ("DONE", expected)


@pytest.mark.usefixtures("now")
async def test_nothing_is_removed_while_interrupted_restores_are_unknown(tmp_path: Path) -> None:
    class Silent(Remembering):
        async def unfinished(self) -> pb.ListUnfinishedResponse:
            raise Unavailable("an election")

    made(tmp_path / "monday", 5)
    operation = await backed_up(Silent(), tmp_path)
    assert "old backups could not be removed: an election" in operation.outcome
    assert sorted(os.listdir(tmp_path)) == ["monday", "sunday"]


async def test_a_backup_for_armada_replaces_none(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="keep_ms: a backup in the armada format"):
        await copier_of(Coordinators(), tmp_path).begin_backup("b", armada=True, keep_ms=1)


def test_a_trial_counts_for_the_backup_that_was_tried(tmp_path: Path) -> None:
    backup = made(tmp_path / "b", 5)
    assert trials.last_trial(backup) is None
    remember(backup, Trial(files.fingerprint(backup), 5, NOW_MS))
    assert trials.last_trial(backup) == Trial(files.fingerprint(backup), 5, NOW_MS)
    old_backups.remove(backup)
    assert os.listdir(tmp_path) == []
    made(tmp_path / "b", 6)
    remember(backup, Trial("of another", 5, NOW_MS))
    assert trials.last_trial(backup) is None
    for corrupt in ("", "[]", '{"backup": ""}', "\0"):
        trials.path_of(backup).write_text(corrupt)
        with pytest.raises(trials.UnreadableTrial, match=r"b\.tried is corrupt"):
            trials.last_trial(backup)


@pytest.mark.parametrize(("passed", "removed"), [("a", ["b", "d"]), ("d", ["a", "b", "c"])])
def test_backup_that_may_be_the_newest_tested_one_is_kept(tmp_path: Path, passed: str, removed: list[str]) -> None:
    for ended_ms, name in enumerate("abcd", 5):
        made(tmp_path / name, ended_ms)
    for name in "bc":
        trials.path_of(tmp_path / name).write_text("{")
    remember(tmp_path / passed, Trial(files.fingerprint(tmp_path / passed), 5, NOW_MS))
    found = old_backups.beside(tmp_path / "new")
    chosen = outdated(found, found[0].cluster_id, found[0].tables, [], NOW_MS, has_all=True)
    assert [one.name for one in chosen] == removed


@pytest.mark.usefixtures("now")
async def test_backup_that_holds_others_is_removed_only_with_all_of_them(tmp_path: Path) -> None:
    old_ms = NOW_MS - 9 * DAY_MS
    recent, needed, tested, corrupt, archived, expired = (tmp_path / f"day-{number}" for number in range(6))
    kept = {recent, needed, tested, corrupt, archived}
    for outer in (*kept, expired):
        made(outer, old_ms)
        made(outer / "orders", old_ms)
    made(recent / "2027/today", NOW_MS)
    made(needed / "inner", old_ms + 1)
    made(tested / "inner", old_ms + 2)
    remember(tested / "inner", Trial(files.fingerprint(tested / "inner"), 5, NOW_MS))
    (corrupt / "orders/manifest.json").write_text("{")
    MadeArchive(archived / "inner", [MadeTable("orders", "t10009")]).save(1_000, 2_000)
    await backed_up(Remembering(files.fingerprint(needed / "inner")), tmp_path, "day-9")
    assert {tmp_path / name for name in os.listdir(tmp_path)} == {*kept, tmp_path / "day-9"}


@pytest.mark.usefixtures("now")
async def test_backup_inside_another_succeeds_with_a_warning(tmp_path: Path) -> None:
    made(tmp_path / "outer", NOW_MS)
    MadeArchive(tmp_path / "archive", [MadeTable("orders", "t10009")]).save(1_000, 2_000)
    copier = copier_of(Remembering(), tmp_path)
    made(tmp_path / "daily" / "earlier", NOW_MS)
    for number, name in enumerate(("outer/new", "archive/new", "a.partial/new", "daily/new"), 1):
        assert ("warning: it is inside" in (await copier.begin_backup(name)).message) == (name != "daily/new")
        await until(lambda number=number: not under_way(number))
        assert files.read_manifest(tmp_path / name).ended_ms == NOW_MS


@pytest.mark.usefixtures("now")
@pytest.mark.parametrize(
    ("directory", "removed"),
    [
        ("nightly", set()),
        ("tuesday", {"monday"}),
        ("2027-01-02", {"2026-12-24"}),
        ("daily/", set()),
        ("daily/.", set()),
        ("2027-1-2/", {"2026-12-24"}),
        ("2027-01-02/.", {"2026-12-24"}),
        ("db1//", set()),
        ("2027/", set()),
        ("2027-01-02/", {"2026-12-24"}),
        ("./Sat-02-Jan/", {"Thu-24-Dec"}),
        ("release_0c4e9d1/", {"release_fa31b77"}),
    ],
)
async def test_backup_removes_only_its_own_series(tmp_path: Path, directory: str, removed: set[str]) -> None:
    names = {"before-upgrade", "monday", "20261224", "2026-12-24", "Thu-24-Dec", "release_fa31b77"}
    for name in names:
        made(tmp_path / name, NOW_MS - 9 * DAY_MS)
    operation = await backed_up(Remembering(), tmp_path, directory)
    assert names - set(os.listdir(tmp_path)) == removed
    assert operation.status == "DONE"
    assert "; kept " in operation.outcome
