"""Every import path that programs of earlier releases use."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path

import pytest

NAMES = {
    "flotta": """
        AlreadyExistsError AsyncClient AsyncLive AsyncScan AsyncSession AsyncSnapshot AsyncTable AsyncTransaction
        AsyncWatch Call Change Client CompactedError Consistency Data Delete Duration Entry FlottaError Get Guarantee
        InternalError InvalidArgumentError Live NoTableError OutcomeUnknownError Page PayloadTooLargeError
        PermissionDeniedError PreconditionFailedError Put RateLimitedError Request Scan Session Snapshot Table TableInfo
        TlsFiles Transaction UnavailableError VersionMismatchError Watch
        __version__ primatomic""",
    "flotta.errors": """
        AlreadyExistsError CertificateError CompactedError FlottaError InternalError InvalidArgumentError NoTableError
        OutOfRangeError OutcomeUnknownError PayloadTooLargeError PermissionDeniedError PreconditionFailedError
        RateLimitedError UnavailableError VersionMismatchError""",
    "flotta.key_hash": "key_hash",
    "flotta.shard_map": "ForeignClusterError Route ShardMap",
    "flotta.primatomic": """
        AlreadyExists AsyncClient AsyncHeldLock Client DeadlineExceeded FailedPrecondition HeldLock InvalidArgument
        LockInfo NotFound OutOfRange PermissionDenied PrimatomicError Unavailable""",
    "flotta_embedded": """
        AsyncDatabase CannotStart Change CommandError CommandTxn CommandUnavailable Compacted Database DatabaseClosed
        DatabaseError Member OutcomeUnknown ReadOnlyError Registry Snapshot Unavailable WrongLoop""",
    "flotta_embedded.errors": """
        CannotStart CommandError CommandUnavailable Compacted DatabaseClosed DatabaseError MachineError OutcomeUnknown
        ReadOnlyError Rejection Unavailable UnknownCommandError WrongLoop""",
    "flotta_embedded.registry": """
        MembersHook RAISE_REVISIONS RAISE_WIRE Registry TIME_COMMAND raise_revisions""",
    "flotta_embedded.testing": "Cluster NodeDatabase SimEngine SimFrozenView SimView",
}


@pytest.mark.parametrize("module", NAMES)
def test_earlier_imports_still_work(module: str) -> None:
    import_module(module)
    for name in NAMES[module].split():
        exec(f"from {module} import {name}", {})


@pytest.mark.parametrize("module", NAMES)
def test_type_checkers_find_public_modules(module: str) -> None:
    """They derive the file from the module's name, and ignore changes to `__path__`."""
    path = Path(import_module(module).__file__).with_suffix("").as_posix()
    assert path.removesuffix("/__init__").endswith(module.replace(".", "/"))
