"""The servers of a group: one process or member each, with a new data directory."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path

from bench.harness.launchers import launcher
from bench.harness.systems import etcd, redis
from bench.postgres.cluster import postgres
from scripts.free_ports import free_port


class Kind(StrEnum):
    NONE = "none"
    FLOTTA = "flotta"
    POSTGRES = "postgres"
    REDIS = "redis"
    ETCD = "etcd"


@dataclass(frozen=True)
class Server:
    """The details with which a program uses a server, and reads its CPU time."""

    pids: list[int] = field(default_factory=list)
    address: str = ""  # or a URL, if that is what its clients take
    admin_address: str = ""
    armada_address: str = ""
    data: str = ""


@contextmanager
def serving(kind: Kind, folder: Path, python: str, shards: int) -> Iterator[Server]:
    """Run a server. `python` and `shards` apply to Flotta: its checkout, and the layout of the table `default`."""
    match kind:
        case Kind.NONE:
            yield Server()
        case Kind.FLOTTA:
            ports = {flag: free_port() for flag in ("gateway", "admin", "regatta")}
            words = ["dev", f"--shards={shards}", *(f"--{flag}-port={port}" for flag, port in ports.items())]
            gateway, admin, armada = (f"127.0.0.1:{port}" for port in ports.values())
            with launcher(folder, words, python) as pid:
                yield Server([pid], gateway, admin, armada, str(folder / "data"))
        case Kind.POSTGRES:
            with postgres(folder, standbys=0) as primary:
                yield Server([*primary.pids.values()], primary.url)
        case Kind.REDIS:
            with redis(folder, is_durable=False) as cache:
                yield Server([*cache.pids.values()], f"redis://{cache.address}")
        case Kind.ETCD:
            with etcd(folder, members=1) as member:
                yield Server([*member.pids.values()], member.address)
