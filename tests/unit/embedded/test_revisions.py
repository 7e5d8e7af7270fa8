"""A revision names one change of one history, so a resumed watch is complete or raises."""

import shutil
from random import Random

import pytest
from flotta_cluster.features import Feature
from flotta_embedded import Compacted, Database
from flotta_embedded.database import epochs
from flotta_embedded.database.epochs import Epochs, decode_epochs


def write(db, prefix, count):
    """Returns the revision of each write."""
    revisions = []
    for number in range(count):
        db.put(b"%b%d" % (prefix, number), b"")
        revisions.append(db.revision)
    return revisions


def watched(db, after, count):
    changes = db.watch(after=after)
    return [next(changes).revision for _ in range(count)]


def test_watch_resumes_only_from_revisions_that_a_restore_has_kept(tmp_path):
    with Database(tmp_path / "data") as db:
        db.keep_history(3_600)
        kept = write(db, b"kept", 3)
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    with Database(tmp_path / "data") as db:
        lost = write(db, b"lost", 3)
        assert watched(db, kept[0], 5) == kept[1:] + lost
    with Database(tmp_path / "copy") as db:
        with pytest.raises(Compacted, match="restored"):
            db.watch(after=lost[-1])
        new = write(db, b"new", 10)
        for revision in lost:
            with pytest.raises(Compacted, match="restored") as caught:
                db.watch(after=revision)
        assert watched(db, caught.value.since, 13) == kept + new
        assert watched(db, kept[-1], 10) == watched(db, new[0] - 1, 10) == new
        with db.read(after=new[-1]) as now:
            assert new[-1] <= now.revision < db.barrier() < 2**53


def test_revisions_of_the_previous_release_stay_valid(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("flotta_consensus.levels.LEVEL", Feature.REVISION_EPOCHS.level - 1)
        with Database(tmp_path) as db:
            db.keep_history(3_600)
            old = write(db, b"old", 3)
    assert old == [2, 3, 4]
    with Database(tmp_path) as db:
        new = write(db, b"new", 3)
        assert watched(db, old[0], 5) == old[1:] + new
        with pytest.raises(Compacted):
            db.watch(after=5)


def test_history_ends_with_its_epochs(tmp_path, monkeypatch):
    monkeypatch.setattr(epochs, "EPOCHS_MAX", 1)
    with Database(tmp_path) as db:
        db.keep_history(3_600)
        old = write(db, b"old", 2)
    with Database(tmp_path) as db:
        new = write(db, b"new", 2)
        with pytest.raises(Compacted, match="too old") as caught:
            db.watch(after=old[0])
        assert watched(db, caught.value.since, 2) == new


@pytest.mark.parametrize("clock_step_ms", [1_000, 0, -1_000])
def test_histories_share_only_the_revisions_of_their_common_past(clock_step_ms):
    random = Random(clock_step_ms)

    def extended(history, revisions):
        for term in range(20):
            salt = int.from_bytes(random.randbytes(epochs.SALT_BYTES))
            history = history.with_new_epoch(len(revisions), 10**12 + term * clock_step_ms, salt)
            serials = range(len(revisions) + 1, len(revisions) + random.randint(2, 9))
            revisions = revisions + [history.revision_of(serial) for serial in serials]
        return decode_epochs(history.encode()), revisions

    copy, common = extended(Epochs(), [1, 2])
    _, lost = extended(copy, common)
    restored, revisions = extended(copy, common)
    serials = range(1, len(revisions) + 1)
    assert [restored.revision_of(serial) for serial in serials] == sorted(set(revisions))
    assert [restored.serial_of(revision) for revision in revisions] == list(serials)
    assert not {restored.serial_of(revision) for revision in lost[len(common) :]} & {*serials}
