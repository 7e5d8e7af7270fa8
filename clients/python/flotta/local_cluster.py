"""Finds the cluster that `flotta dev` or `flotta server` runs in a data directory, by the file `endpoints.json`.

The process holds a lock on that file while it runs. If the file is not locked, the cluster is stopped, and another one
may use its ports by now. Clusters of earlier releases, and those of `make up`, lock only the directories of their
members.

Invariant, where files can be locked: a new client that takes its addresses from FLOTTA_DATA gets the cluster in that
directory, or an error, and never another cluster. FLOTTA_GATEWAY and FLOTTA_COORDINATORS take precedence over
FLOTTA_DATA.

A client keeps the addresses that it got when it was created. If it outlives its cluster, it may reach another one that
uses the same ports.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import IO, NamedTuple

from flotta_runtime import path_checks
from flotta_runtime.config.texts import FILE_BYTES_MAX, expanded
from flotta_runtime.tls.tls_files import TlsFiles

from flotta.errors import InvalidArgumentError

DATA_VARIABLE = "FLOTTA_DATA"
DATA_DIR_DEFAULT = "flotta-data"
SERVER_DATA_DIR = Path("/var/lib/flotta")
SERVER_KEYRING = "keyring"  # only in the file of `flotta server`: the version of the secrets that its services use
SERVER_FILE = "flotta-machine"  # only in the directory of `flotta server`
KEYRING_FILE = "keyring"  # the secrets of that server
SERVER_STATE_FILE = "run/state.json"  # what that server knows to be wrong with its machine
ENDPOINT_FILE = "endpoints.json"
HELD = "held"  # in the file if its cluster locks it
MEMBER_LOCKS = "*/lock"  # each locked by the coordinator or storage node that uses the directory


class LocalClusterError(ValueError):
    """The name of the data directory is invalid, or its file cannot be used. The message says why. For a directory
    without a running cluster there is `Found.missing` instead."""


class Found(NamedTuple):
    """The addresses in a local cluster's data directory, and why the cluster is missing, if it is."""

    addresses: Mapping[str, str]  # by `gateway`, `coordinators`, `admin`, joined by commas; `tls_ca`: path of their CA
    missing: str = ""  # why no cluster runs there; empty if one does, or may


def data_dir(environ: Mapping[str, str]) -> Path:
    """The data directory that the environment names, or the default."""
    try:
        return expanded(environ.get(DATA_VARIABLE) or DATA_DIR_DEFAULT)
    except ValueError as error:
        raise LocalClusterError(f"{DATA_VARIABLE}: {error}") from error


def look(directory: Path) -> Found:
    """The addresses in the directory. LocalClusterError if the file cannot be read."""
    path = directory / ENDPOINT_FILE
    try:
        if not path_checks.is_dir(directory):
            return Found({}, "there is no such folder")
        with path.open(encoding="utf-8") as file:
            text = file.read(FILE_BYTES_MAX + 1)
            # A running server unlocks the file that it has just replaced.
            is_free = _can_lock(file, "LOCK_SH") and os.fstat(file.fileno()).st_nlink > 0
    except FileNotFoundError:
        return Found({}, "no cluster has started there")
    except OSError as error:
        raise LocalClusterError(f"{path} cannot be read: {error.strerror}") from error
    if len(text) > FILE_BYTES_MAX:
        raise LocalClusterError(f"{path} has more than {FILE_BYTES_MAX} bytes, the limit; remove it")
    try:
        content = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise LocalClusterError(f"{path} is not JSON; remove it, or start `flotta dev` again") from error
    if not isinstance(content, dict):
        raise LocalClusterError(f"{path} does not hold a JSON object; remove it, or start `flotta dev` again")
    addresses = {name: value for name, value in content.items() if isinstance(value, str)}
    is_stopped = is_free if HELD in addresses else _are_members_stopped(directory)
    return Found(addresses, "its cluster is stopped" if is_stopped else "")


def _are_members_stopped(directory: Path) -> bool:
    """False if a member runs, or if that cannot be seen."""
    locks = sorted(directory.glob(MEMBER_LOCKS))
    try:
        for lock in locks:
            with lock.open(encoding="utf-8") as file:
                if not _can_lock(file, "LOCK_SH"):
                    return False
    except OSError:
        return False
    return bool(locks)


def no_cluster(directory: Path, missing: str, name: str) -> str:
    """The error for an address that FLOTTA_DATA should have given. `name`: the option or variable that can give it
    instead."""
    try:
        advice = _advice_for_start(directory)
    except OSError as error:
        advice = f"make it readable ({error.strerror})"
    return f"{DATA_VARIABLE} names {directory}, but {missing}: {advice}, correct {DATA_VARIABLE}, or specify {name}"


def _advice_for_start(directory: Path) -> str:
    if path_checks.exists(directory / SERVER_FILE):
        return f"start it with `flotta server --data {directory}`"
    if path_checks.exists(directory / ENDPOINT_FILE):
        return f"start it with `flotta dev --data {directory}`"
    return "if it had one, check that its disk is mounted; otherwise start one there"


class Named(NamedTuple):
    """Addresses that the environment gives to a client."""

    variable: str = ""
    addresses: str = ""  # empty: no variable is set
    tls: TlsFiles | None = None  # the CA of those addresses


def named_in(environ: Mapping[str, str], kind: str) -> Named:
    """The addresses of the "gateway" or the "coordinators". InvalidArgumentError if FLOTTA_DATA names no running
    cluster."""
    variable = f"FLOTTA_{kind.upper()}"
    if named := environ.get(variable, "").strip():
        return Named(variable, named)
    if not environ.get(DATA_VARIABLE):
        return Named()
    try:
        directory = data_dir(environ)
        addresses, missing = look(directory)
    except LocalClusterError as error:
        raise InvalidArgumentError(str(error)) from error
    if missing or kind not in addresses:
        raise InvalidArgumentError(no_cluster(directory, missing or f"it lists no {kind}", variable))
    tls = TlsFiles(ca_file=Path(addresses["tls_ca"])) if "tls_ca" in addresses else None
    return Named(DATA_VARIABLE, addresses[kind], tls)


def publish(directory: Path, addresses: Mapping[str, str]) -> IO[str]:
    """Write the addresses into the directory. The cluster counts as running until the returned file is closed."""
    path = directory / ENDPOINT_FILE
    fresh = path.with_suffix(".new")
    file = fresh.open("w", encoding="utf-8")
    try:
        held = {HELD: "while it runs"} if _can_lock(file, "LOCK_EX") else {}
        file.write(json.dumps({**addresses, **held}, indent=2) + "\n")
        file.flush()
        fresh.replace(path)
    except BaseException:
        file.close()
        raise
    return file


def _can_lock(file: IO[str], kind: str) -> bool:
    """Lock the file: LOCK_EX to hold it, LOCK_SH to check that it is free. Also False if the system has no locks."""
    if sys.platform == "win32":
        return False
    try:
        import fcntl

        fcntl.flock(file, getattr(fcntl, kind) | fcntl.LOCK_NB)
    except (ImportError, OSError):
        return False
    return True
