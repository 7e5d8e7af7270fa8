"""Reads records from JSON. They are stored as they are, so only the fields of the key need a type."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any

from flotta.bulk.fields import BadInput
from flotta.bulk.records.chunks import CHUNK_CHARS, CHUNK_RECORDS, Chunk, ScannedFile
from flotta.bulk.records.inference import Column
from flotta.bulk.records.json_stream import JsonStream
from flotta.bulk.records.key_fields import KeyField, encode_cells
from flotta.bulk.records.options import ROW_NUMBER, RecordOptions
from flotta.bulk.records.spool import ChunkSpool
from flotta.bulk.row_warnings import WarningSummary
from flotta.bulk.text_lines import TextSource


def scan_json(
    source: TextSource, options: RecordOptions, spool: ChunkSpool, on_progress: Callable[[int], None]
) -> ScannedFile:
    """Reads the whole file."""
    _reject_csv_options(options)
    key_fields = [KeyField(name) for name in options.key_columns if name != ROW_NUMBER]
    warnings = WarningSummary()
    unit = "line"
    number = 0
    previous_line = 0
    for lines, records, texts in _in_chunks(JsonStream(source, partial(_warn_about_nan, warnings))):
        if not number:
            _warn_about_dots(records[0], lines[0], warnings)
        if len({previous_line, *lines}) <= len(lines):
            unit = "record"
        previous_line = lines[-1]
        spool.append((lines, texts, [key_field.cells_of(records, lines, number) for key_field in key_fields]))
        number += len(lines)
        on_progress(number)
    columns = [key_field.column(options) for key_field in key_fields]
    return ScannedFile(columns, columns, _convert(spool, columns, unit), warnings.lines(), unit)


def _reject_csv_options(options: RecordOptions) -> None:
    if flags := options.csv_flags:
        raise BadInput(f"the file is JSON, but these flags apply only to CSV: {', '.join(flags)}")
    for name in options.types:
        if name not in options.key_columns:
            raise BadInput(f"--type {name}: JSON records are stored as they are, so it applies only to the key")


def _in_chunks(stream: JsonStream) -> Iterator[tuple[list[int], list[dict[str, Any]], list[str]]]:
    """The lines, the fields and the texts of consecutive records."""
    records = iter(stream)
    while True:
        lines = []
        objects = []
        texts = []
        chars = 0
        for line, fields, text in islice(records, CHUNK_RECORDS):
            lines.append(line)
            objects.append(fields)
            texts.append(text)
            chars += len(text)
            if chars > CHUNK_CHARS:
                break
        if not lines:
            return
        yield lines, objects, texts


def _warn_about_nan(warnings: WarningSummary, line: int) -> None:
    warnings.add(line, ("nan", "NaN is not JSON, and is stored as null"))


def _warn_about_dots(fields: dict[str, Any], line: int, warnings: WarningSummary) -> None:
    for name in fields:
        if "." in name:
            warnings.add(line, ("dot", f"no index can use the field {name[:40]!r}, because its name has a dot"))


def _convert(spool: ChunkSpool, columns: Sequence[Column], unit: str) -> Iterator[Chunk]:
    done = 0
    for lines, values, key_cells in spool:
        places = lines if unit == "line" else range(done + 1, done + 1 + len(values))
        done += len(values)
        encoded = [encode_cells(column, cells, places, unit) for column, cells in zip(columns, key_cells, strict=True)]
        yield Chunk(places, values, encoded)
