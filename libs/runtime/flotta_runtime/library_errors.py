"""Recognises the errors of libraries that report only text.

No other module matches a library's words. After upgrading a library, check its section here.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Callable
from typing import Final, NamedTuple

# The operating system. RocksDB and the native module pass on only its `strerror`.

SYSTEM_ERRORS: Final = sorted({os.strerror(number) for number in errno.errorcode}, key=len, reverse=True)
NO_SPACE_ERRNOS: Final = (errno.ENOSPC, errno.EDQUOT)  # an exhausted quota counts as a full disk


def system_error_note(text: str) -> str:
    """The operating system's error in a text, such as ` (Permission denied)`; empty if there is none. It is the only
    part of an arbitrary error that is known to have no secret and no user data."""
    return next((f" ({error})" for error in SYSTEM_ERRORS if error in text), "")


def no_space_errno_in(text: str) -> int | None:
    """The one of `NO_SPACE_ERRNOS` that a message names."""
    return next((number for number in NO_SPACE_ERRNOS if os.strerror(number) in text), None)


def is_thread_shortage(error: BaseException) -> bool:
    """Whether the system has refused Python a new thread."""
    return isinstance(error, RuntimeError) and error.args == ("can't start new thread",)


def is_address_in_use(text: str) -> bool:
    return "in use" in text


# RocksDB, through rocksdict


def rocksdb_errno(text: str) -> int:
    """RocksDB has a status of its own for ENOSPC. An exhausted quota is a plain I/O error with its `strerror`."""
    if "No space left" in text or "NoSpace" in text:
        return errno.ENOSPC
    return no_space_errno_in(text) or errno.EIO


def is_rocksdb_incomplete(text: str) -> bool:
    """Whether an iterator has given up at too many tombstones."""
    return text.startswith("Result incomplete")


def is_rocksdict_misuse(error: Exception) -> bool:
    """Whether a key or value was not bytes."""
    return isinstance(error, KeyError | ValueError) and error.args == ("raw mode only support bytes",)


def is_corruption(text: str) -> bool:
    """Whether RocksDB, or the native module's Raft log, reports corrupt data."""
    return bool(re.search(r"\bCorruption: |\blog corrupted in ", text))


def data_file_name(text: str) -> str:
    """The first file of RocksDB or of a Raft log that an error names; empty if it names none."""
    match = re.search(r"\b(?:\d{6,20}\.(?:sst|log|blob)|(?:MANIFEST|OPTIONS)-\d{6,20}|CURRENT)\b", text)
    return match[0] if match else ""


def unreadable_table_files(text: str) -> list[str]:
    """The names of the table files for which an error reports a wrong checksum, or a read error of the disk."""
    return re.findall(r"\d+\.sst", text) if "Corruption" in text or "While pread" in text else []


def table_file_path(text: str) -> str:
    """The first table file that an error names; empty if it names none."""
    match = re.search(r"\S+\.sst", text)
    return match[0] if match else ""


# gRPC. The SDK's own transport words its errors like grpcio, so that both are recognised alike.

SOCKET_CLOSED: Final = "Socket closed"
_REFUSED_IN_HANDSHAKE: Final = (SOCKET_CLOSED, "Connection reset", "TSI_DATA_CORRUPTED", "Secure read failed")
_UNRESOLVED: Final = ("cannot be resolved", "errors resolving", "DNS resolution failed")


def is_oversize(details: str) -> bool:
    """Whether a RESOURCE_EXHAUSTED is about the size of a message, and not about load."""
    return "larger than" in details


def oversize_bytes(details: str) -> tuple[int, int] | None:
    """The size and the limit of a message that is too large, if the error has them."""
    match = re.search(r"larger than max \((\d{1,19}) vs\. (\d{1,19})\)", details)
    return (int(match[1]), int(match[2])) if match else None


def is_own_deadline(details: str) -> bool:
    """Whether a DEADLINE_EXCEEDED is from the client's own timer, and not from the server."""
    return "Deadline Exceeded" in details


def is_unresolved(details: str) -> bool:
    return any(words in details for words in _UNRESOLVED)


def speaks_http1(details: str) -> bool:
    return "speaks HTTP/1" in details


def is_refused_in_handshake(details: str) -> bool:
    """Whether the other side may have refused our certificate, or may require one. Only grpc's log has the reason."""
    return any(words in details for words in _REFUSED_IN_HANDSHAKE)


# TLS: Python's ssl, BoringSSL in grpcio, and rustls

_OUTDATED_CERTIFICATE: Final = ("certificate has expired", "certificate is not yet valid")
_RUSTLS_TIMES: Final = r"verification time \d+ \(UNIX\), but certificate is (not valid \w+) (\d+) \([^)]*\)"


def outdated_certificate_words(details: str) -> str:
    """The words with which we have refused the dates of the other side's certificate; empty for other errors."""
    return next((words for words in _OUTDATED_CERTIFICATE if words in details), "")


def is_for_other_name(details: str) -> bool:
    return "certificate is not valid for" in details or "Hostname Verification Check failed" in details


def is_untrusted(details: str) -> bool:
    return "CERTIFICATE_VERIFY_FAILED" in details


def is_plaintext_peer(details: str) -> bool:
    return "WRONG_VERSION_NUMBER" in details


def is_tls_alert(details: str) -> bool:
    return "ALERT" in details


def is_certificate_alert(details: str) -> bool:
    """Whether the other side has refused our certificate."""
    return "ALERT_CERTIFICATE" in details


def is_expiry_alert(details: str) -> bool:
    """Whether the other side has refused the dates of our certificate."""
    return "ALERT_CERTIFICATE_EXPIRED" in details


def is_ended_by_peer(details: str) -> bool:
    """Whether a socket's error is a TLS alert or an early end, and is not yet worded as `SOCKET_CLOSED`."""
    return SOCKET_CLOSED not in details and any(words in details for words in ("ALERT", "EOF", "Broken pipe"))


def with_rustls_date(details: str, date_text: Callable[[int], str]) -> str:
    """The message of rustls about a certificate's dates, with a date in place of its timestamps."""
    return re.sub(_RUSTLS_TIMES, lambda match: f"{match[1]} {date_text(int(match[2]))}", details)


# S3, through obstore


class S3Error(NamedTuple):
    """The facts that are parsed from the text of an S3 error. A text field is empty if it is missing."""

    key_problem: str  # from `S3Settings.s3_key`
    code: str | None  # from the response's XML
    message: str  # likewise, and still escaped
    http_status: str  # the number and its phrase
    lacks_bucket: bool
    needs_checksums: bool  # the bucket has Object Lock
    is_beyond_end: bool  # the file ends before the requested range
    is_redirect: bool
    is_timeout: bool


def parse_s3_error(text: str) -> S3Error:
    key_problem = re.search(r"ValueError: (s3_.*)", text)
    xml = re.search(r"<Code>([^<]*)</Code>(?:.*?<Message>([^<]*)</Message>)?", text, re.DOTALL)
    status = re.search(r"status code: (\d+[^:\n]*)", text)
    return S3Error(
        key_problem=key_problem[1] if key_problem else "",
        code=xml[1] if xml else None,
        message=(xml[2] or "") if xml else "",
        http_status=status[1].strip() if status else "",
        lacks_bucket="NoSuchBucket" in text,
        needs_checksums="Object Lock" in text and "checksum" in text,
        is_beyond_end="status code: 416" in text,
        is_redirect="redirect" in text,
        is_timeout=any(words in text for words in ("TimedOut", "Timeout", "timed out")),
    )


# Parsers: json, csv, pydantic and Starlette's forms


def json_problem(message: str) -> str:
    """The `msg` of a JSONDecodeError, without the word that leads to the position."""
    return message.removesuffix(" at")


def is_extra_json(message: str) -> bool:
    """Whether the `msg` of a JSONDecodeError is about text after a complete value."""
    return message == "Extra data"


def is_unclosed_csv_quote(text: str) -> bool:
    return "unexpected end" in text


def validator_problem(message: str) -> str:
    """The `msg` of one of pydantic's errors, as the validator has worded it."""
    return message.removeprefix("Value error, ")


def mistyped_fields(text: str) -> list[tuple[str, str]]:
    """The expected type and the name of each field in a warning of pydantic's serializer."""
    return re.findall(r"Expected `([^`]*)`[^[]*\[field_name='(\w+)'", text)


def is_large_form_field(text: str) -> bool:
    return "maximum size" in text
