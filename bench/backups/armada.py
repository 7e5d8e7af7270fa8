"""Saves and restores a million rows of mixed size in Armada's format, over the wire and in a directory.

Prints the speed of each, and how much memory the process that does it needs. All restored rows are compared.

    python -m bench armada-backup [--rows 1000000]
"""

from __future__ import annotations

import hashlib
import random
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import grpc
from flotta import Client, FlottaError, Put
from flotta_proto.regatta import maintenance_pb2 as pb
from flotta_proto.regatta.maintenance_pb2_grpc import MaintenanceStub
from flotta_proto.regatta.replication_pb2 import SnapshotChunk

from bench.backups.timing import timed
from bench.commands import command_parser
from bench.harness.systems import Flotta, flotta, operation

TABLE = "orders"
BATCH = 1_000
SIZES = (0, 16, 100, 100, 100, 300, 1_000, 4_000)
VARIABLES = {"FLOTTA_GATEWAY_REGATTA_LISTEN": "127.0.0.1:0"}


def fill(target: Flotta, rows: int) -> None:
    rng = random.Random(16)
    noise = rng.randbytes(1 << 16)
    with Client(target.address, timeout_ms=60_000) as client:
        client.create_table(TABLE)
        table = client.table(TABLE)
        for start in range(0, rows, BATCH):
            batch = []
            for number in range(start, min(start + BATCH, rows)):
                at = rng.randrange(len(noise) - SIZES[-1])
                batch.append(Put(f"order/{number:09}", noise[at : at + rng.choice(SIZES)]))
            if failed := [one for one in table.batch(batch) if isinstance(one, FlottaError)]:
                raise SystemExit(f"error: a row was not written: {failed[0]}")


def digest(target: Flotta, table: str) -> tuple[int, str]:
    """The number of rows, and a hash of them all."""
    hashed, count = hashlib.sha256(), 0
    with Client(target.address, timeout_ms=60_000) as client:
        for entry in client.table(table).scan():
            hashed.update(b"%d %d " % (len(entry.key), len(entry.value)) + entry.key + entry.value)
            count += 1
    return count, hashed.hexdigest()


@contextmanager
def maintenance(target: Flotta) -> Iterator[MaintenanceStub]:
    with grpc.insecure_channel(target.address, [("grpc.max_receive_message_length", 4 << 20)]) as channel:
        yield MaintenanceStub(channel)


def save(target: Flotta, path: Path) -> None:
    with maintenance(target) as stub, path.open("wb") as file:
        for chunk in stub.Backup(pb.BackupRequest(table=TABLE.encode())):
            file.write(chunk.data)


def restore(target: Flotta, path: Path) -> None:
    def messages() -> Iterator[pb.RestoreMessage]:
        yield pb.RestoreMessage(info=pb.RestoreInfo(table=TABLE.encode()))
        with path.open("rb") as file:
            while data := file.read(32 << 10):
                yield pb.RestoreMessage(chunk=SnapshotChunk(data=data, len=len(data)))

    with maintenance(target) as stub:
        stub.Restore(messages())


def same(target: Flotta, table: str, expected: tuple[int, str]) -> None:
    if (found := digest(target, table)) != expected:
        raise SystemExit(f"error: {table} has {found[0]} rows instead of {expected[0]}, or rows with other values")


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    rows = parser.parse_args(words).rows
    with tempfile.TemporaryDirectory(prefix="flotta-armada-") as name:
        folder = Path(name)
        file, variables = folder / "orders.bak", {**VARIABLES, "FLOTTA_ADMIN_BACKUP_DIR": str(folder / "backups")}
        with flotta(folder / "old", shards=1, variables=variables) as old:
            fill(old, rows)
            expected = digest(old, TABLE)
            timed("saved over the wire", rows, old, "gateway", lambda: save(old, file))
            print(f"  {file.stat().st_size >> 20} MB")
            saving = partial(operation, old, "/admin/backups", directory="all", tables=[TABLE], format="armada")
            print(f"  {timed('saved to a directory', rows, old, 'admin', saving)}")
        with flotta(folder / "new", shards=1, variables=variables) as new:
            timed("restored over the wire", rows, new, "gateway", lambda: restore(new, file))
            same(new, TABLE, expected)
            names = {TABLE: "again"}
            restoring = partial(operation, new, "/admin/restores", directory="all", tables=[TABLE], names=names)
            print(f"  {timed('restored from a directory', rows, new, 'admin', restoring)}")
            same(new, "again", expected)
        print(f"all {expected[0]} rows are restored, both ways")
