"""The import paths that programs use."""

from __future__ import annotations

from importlib import import_module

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
    "flotta.primatomic": """
        AlreadyExists AsyncClient AsyncHeldLock Client DeadlineExceeded FailedPrecondition HeldLock InvalidArgument
        LockInfo NotFound OutOfRange PermissionDenied PrimatomicError Unavailable""",
    "flotta_embedded": """
        AsyncDatabase CannotStart Change CommandError CommandTxn CommandUnavailable Compacted Database DatabaseClosed
        DatabaseError Member OutcomeUnknown ReadOnlyError Registry Snapshot Unavailable WrongLoop""",
    "flotta_embedded.errors": """
        CannotStart CommandError CommandUnavailable Compacted DatabaseClosed DatabaseError MachineError OutcomeUnknown
        ReadOnlyError Unavailable UnknownCommandError WrongLoop""",
    "flotta_embedded.registry": "Registry",
    "flotta_embedded.testing": "Cluster NodeDatabase SimEngine SimFrozenView SimView",
}


@pytest.mark.parametrize("module", NAMES)
def test_public_names_can_be_imported(module: str) -> None:
    import_module(module)
    for name in NAMES[module].split():
        exec(f"from {module} import {name}", {})
