"""Data directories: their identity, their lock, and the record of peers."""

from __future__ import annotations

import fcntl
import json
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from flotta_cluster.features import FLOOR
from flotta_consensus.core.starts import Start
from flotta_consensus.durable_files import replace_file
from flotta_consensus.identity import DataDirectory, Identity, IdentityError, PeerBook
from flotta_consensus.levels import LEVEL, PeerLevels


def test_a_store_id_is_made_once_and_kept(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path / "n", "node-1")
    first = directory.identity
    assert directory.is_new and first.node_id == "node-1" and first.store_id and not first.cluster_id
    directory.adopt("c1", 3)
    directory.adopt("c1", 3)
    directory.close()
    directory.close()
    again = DataDirectory.open(tmp_path / "n", "node-1")
    assert not again.is_new
    assert again.identity == Identity("node-1", first.store_id, "c1", 3)
    with pytest.raises(IdentityError, match="belongs to cluster c1, not to cluster c2"):
        again.adopt("c2", 3)
    with pytest.raises(IdentityError, match="belongs to node number 3, not to 4"):
        again.adopt("c1", 4)
    with pytest.raises(IdentityError, match="a cluster id and a node number"):
        again.adopt("", 3)
    again.close()


@pytest.mark.parametrize("name", ["lock", "identity.json.new"])
def test_unwritable_directory_gives_a_one_sentence_error(tmp_path: Path, name: str) -> None:
    """As one of another user is, and one on a read-only disk."""
    (tmp_path / name).mkdir()
    with pytest.raises(IdentityError) as refused:
        DataDirectory.open(tmp_path, "node-1")
    assert str(refused.value) == f"data directory {tmp_path} cannot be used: Is a directory ({tmp_path / name})"
    (tmp_path / name).rmdir()
    DataDirectory.open(tmp_path, "node-1").close()


def test_only_a_directory_without_a_cluster_may_be_emptied(tmp_path: Path) -> None:
    DataDirectory.open(tmp_path, "node-1").close()
    with pytest.raises(IdentityError, match="never joined a cluster, so empty it to use it for node-2"):
        DataDirectory.open(tmp_path, "node-2")
    directory = DataDirectory.open(tmp_path, "node-1")
    directory.adopt("cluster", 1)
    directory.close()
    with pytest.raises(IdentityError, match="node-2: correct the node id, or use another directory"):
        DataDirectory.open(tmp_path, "node-2")


def test_another_node_is_refused(tmp_path: Path) -> None:
    DataDirectory.open(tmp_path, "node-1").close()
    with pytest.raises(IdentityError, match="belongs to node node-1, not to node node-2"):
        DataDirectory.open(tmp_path, "node-2")
    DataDirectory.open(tmp_path, "node-1").close()  # the refusal let go of the lock


@pytest.mark.parametrize("node_id", ["", "a b", "x" * 129, "/etc", "-x"])
def test_bad_node_ids_are_refused_and_leave_nothing(tmp_path: Path, node_id: str) -> None:
    with pytest.raises(IdentityError, match="must be 1 to 128"):
        DataDirectory.open(tmp_path / "d", node_id)
    assert not (tmp_path / "d").exists()


def test_two_processes_never_share_a_directory(tmp_path: Path) -> None:
    held = DataDirectory.open(tmp_path, "node-1")
    script = (
        "import sys, pathlib\n"
        "from flotta_consensus.identity import DataDirectory, IdentityError\n"
        "try:\n"
        "    DataDirectory.open(pathlib.Path(sys.argv[1]), 'node-1')\n"
        "except IdentityError as error:\n"
        "    print(error)\n"
    )
    command = [sys.executable, "-c", script, str(tmp_path)]
    other = subprocess.run(command, capture_output=True, text=True, check=True, timeout=30)
    assert "is in use by another process (process " in other.stdout
    held.close()
    free = subprocess.run(command, capture_output=True, text=True, check=True, timeout=30)
    assert free.stdout == ""


def test_probing_the_directory_lock_does_not_block_startup(tmp_path: Path) -> None:
    """It holds a shared lock for a moment."""
    DataDirectory.open(tmp_path, "node-1").close()
    with (tmp_path / "lock").open() as looking:
        fcntl.flock(looking, fcntl.LOCK_SH)
        soon = threading.Timer(0.1, fcntl.flock, (looking, fcntl.LOCK_UN))
        soon.start()
        DataDirectory.open(tmp_path, "node-1").close()
        soon.join()
        fcntl.flock(looking, fcntl.LOCK_SH)
        with pytest.raises(IdentityError, match="is already in use by this process"):
            DataDirectory.open(tmp_path, "node-2")


def test_files_without_an_identity_are_not_taken_over(tmp_path: Path) -> None:
    (tmp_path / "raft").mkdir()
    with pytest.raises(IdentityError, match="not empty"):
        DataDirectory.open(tmp_path, "node-1")


@pytest.mark.parametrize("content", [b"", b"{", b"[]", b'{"format": 9}', b'{"format": 1, "node_id": "node-1"}'])
def test_corrupt_identity_prevents_startup(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "identity.json").write_bytes(content)
    with pytest.raises(IdentityError, match=r"identity\.json"):
        DataDirectory.open(tmp_path, "node-1")


def test_missing_log_prevents_startup_once_groups_exist(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path, "node-1")
    directory.adopt("c1", 1)
    directory.require_log(0)
    directory.mark_formed()
    directory.close()
    again = DataDirectory.open(tmp_path, "node-1")
    again.require_log(1)
    with pytest.raises(IdentityError, match="Raft log is missing"):
        again.require_log(0)
    again.close()


def test_peers_are_remembered_durably_and_impostors_refused(tmp_path: Path) -> None:
    """A node that replaces another one is not refused by peers that have met only the replaced one."""
    directory = DataDirectory.open(tmp_path, "node-1")
    assert directory.peers.store_of_node("node-2") == ""
    directory.peers.record(2, "node-2", "store-a")
    directory.close()
    again = DataDirectory.open(tmp_path, "node-1")
    assert again.peers.store_of_node("node-2") == "store-a"
    assert again.peers.check(2, "node-2", "store-a")
    assert not again.peers.check(3, "node-2", "store-b")
    with pytest.raises(IdentityError, match="store store-a, not as node-2 with store store-b"):
        again.peers.record(2, "node-2", "store-b")
    again.peers.record(5, "node-2", "store-b")  # a replaced node: a new number
    assert again.peers.store_of_node("node-2") == "store-b"
    assert again.peers.store_of_node("node-2", 2) == again.peers.store_of_node("node-2", 5) == "store-b"
    assert again.peers.store_of_node("node-2", 7) == ""  # replaced once more, and not met yet
    with pytest.raises(IdentityError, match="has an invalid identity"):
        again.peers.record(6, "", "store")
    again.close()


def test_the_levels_of_peers_outlive_a_restart(tmp_path: Path) -> None:
    """A leader that is restarted while a voter is away still knows what that one can read."""
    directory = DataDirectory.open(tmp_path, "node-1")
    directory.adopt("c1", 1)
    directory.peers.record(2, "node-2", "store-a")
    directory.peers.update(2, level=FLOOR + 1)
    directory.peers.record(3, "node-3", "store-b")  # it has reported none
    directory.close()
    again = DataDirectory.open(tmp_path, "node-1")
    levels = PeerLevels(again)
    assert (again.peers.level_of(2), again.peers.store_of_node("node-2")) == (FLOOR + 1, "store-a")
    assert (levels.least((1, 2)), levels.least((1, 2, 3))) == (FLOOR + 1, FLOOR)
    assert levels.by_name() == {"node-1": LEVEL}, "node-2 may be permanently gone: no difference is shown because of it"
    again.peers.update(2, level=19)  # of a node that never returned
    assert levels.least((1, 2)) == FLOOR
    again.close()


def test_file_is_replaced_atomically(tmp_path: Path) -> None:
    path = tmp_path / "f"
    replace_file(path, b"one")
    (tmp_path / "f.new").write_bytes(b"torn")
    replace_file(path, b"two")
    assert path.read_bytes() == b"two"
    assert json.dumps([p.name for p in tmp_path.iterdir()]) == '["f"]'


def test_threads_record_peers_at_once_and_lose_none(tmp_path: Path) -> None:
    """Every peer that connects to a node is recorded by a thread of its own, and so is each start of it."""
    path, numbers = tmp_path / "peers.json", range(1, 21)
    book = PeerBook(path)

    def start(number: int) -> Start:
        return Start(number, "f" * 32, f"127.0.0.1:{number}")

    def meet(number: int) -> None:
        book.record(number, f"node-{number}", f"store-{number}")
        book.update(number, start=start(number))
        book.update(number, level=9)

    with ThreadPoolExecutor(len(numbers)) as threads:
        list(threads.map(meet, numbers))
    known = PeerBook(path)
    assert known.numbers() == tuple(numbers)
    assert [known.start_of(number) for number in numbers] == [start(number) for number in numbers]
    assert {known.level_of(number) for number in numbers} == {9}


def test_regular_file_is_refused_as_data_directory(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(IdentityError, match="file is a file; name a directory"):
        DataDirectory.open(tmp_path / "file", "n")


def test_directory_viewed_in_finder_counts_as_empty(tmp_path: Path) -> None:
    (tmp_path / ".DS_Store").touch()
    DataDirectory.open(tmp_path, "node-1").close()
    assert (tmp_path / "identity.json").exists()
