"""Where an export goes, and in which format.

Invariants:
- Only a regular file that is named as such is replaced. Open descriptors, pipes and devices keep what they have.
- An export that fails never looks complete: a file keeps its earlier content, and a stream ends in an invalid row.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from gzip import GzipFile
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple, cast

from flotta_runtime import path_checks

from flotta.bulk.atomic_files import atomic_file
from flotta.bulk.formats import mark_unfinished

PIPE: Final = Path("-")
_STDOUT: Final = 1
_LINKS_MAX: Final = 40  # as in Linux
_JSON_SUFFIXES: Final = frozenset({".json", ".jsonl", ".ndjson"})
_OTHER_SUFFIXES: Final = frozenset(
    {".7z", ".avro", ".bz2", ".lz4", ".ods", ".parquet", ".tar", ".tgz", ".tsv", ".xls", ".xlsx", ".xz", ".zip", ".zst"}
)


class ExportFormat(NamedTuple):
    """The format that a file's name and the flags select."""

    form: str  # "csv" or "json"
    is_array: bool  # records are written as one JSON array
    is_gzipped: bool


def format_of(target: Path, *, csv: bool) -> ExportFormat:
    """ValueError if the name promises another format than the export would have."""
    is_gzipped = target.suffix.lower() == ".gz"
    suffix = Path(target.stem if is_gzipped else target).suffix.lower()
    if suffix in _OTHER_SUFFIXES:
        raise ValueError(f"export cannot write {suffix} files")
    if csv and suffix in _JSON_SUFFIXES:
        raise ValueError(f"--csv does not write {suffix} files")
    return ExportFormat("csv" if csv or suffix == ".csv" else "json", suffix == ".json", is_gzipped)


def is_stdout(target: Path) -> bool:
    return target == PIPE or _descriptor_of(target) == _STDOUT


@contextmanager
def opened(target: Path, export_format: ExportFormat) -> Iterator[BinaryIO]:
    """The file to write within the block."""
    with _open(target) as file, _compressed(file) if export_format.is_gzipped else nullcontext(file) as output:
        try:
            yield output
        except BaseException:
            mark_unfinished(output, export_format.form)
            raise
        finally:
            output.flush()


def _open(target: Path) -> AbstractContextManager[BinaryIO]:
    if is_stdout(target):
        return nullcontext(sys.stdout.buffer)
    if (descriptor := _descriptor_of(target)) is not None:
        return open(descriptor, "wb", closefd=False)  # opening its name would truncate the file behind it
    if path_checks.is_file(target) or not path_checks.exists(target):
        return atomic_file(target)
    return target.open("wb")


def _compressed(file: BinaryIO) -> BinaryIO:
    return cast("BinaryIO", GzipFile("", "wb", fileobj=file))


def _descriptor_of(path: Path) -> int | None:
    """The open descriptor that a name such as /dev/stdout or /dev/fd/3 stands for."""
    descriptors = Path("/dev/fd").resolve()
    for _ in range(_LINKS_MAX):
        if path.name.isdecimal() and path.parent.resolve() == descriptors:
            return int(path.name)
        if not path_checks.is_symlink(path):
            break
        path = path.parent / path.readlink()
    return None
