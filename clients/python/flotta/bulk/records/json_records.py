"""Reads records from JSON. They are stored as they are, so only the fields of the key need a type."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from flotta.bulk.fields import BadInput
from flotta.bulk.records.chunks import CHUNK_CHARS, CHUNK_RECORDS, Chunk, ScannedFile
from flotta.bulk.records.inference import Column
from flotta.bulk.records.json_stream import JsonRecord, JsonStream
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
    for records in _in_chunks(JsonStream(source)):
        if not number:
            _warn_about_dots(records[0], warnings)
        for record in records:
            number += 1
            if record.line == previous_line:
                unit = "record"
            previous_line = record.line
            if record.had_nan:
                warnings.add(record.line, ("nan", "NaN is not JSON, and is stored as null"))
            for key_field in key_fields:
                key_field.add(record.fields, record.line, number)
        lines = [record.line for record in records]
        values = [record.text for record in records]
        spool.append((lines, values, [key_field.cells for key_field in key_fields]))
        for key_field in key_fields:
            key_field.cells.clear()
        on_progress(number)
    columns = [key_field.column(options) for key_field in key_fields]
    return ScannedFile(columns, columns, _convert(spool, columns, unit), warnings.lines(), unit)


def _reject_csv_options(options: RecordOptions) -> None:
    if flags := options.csv_flags:
        raise BadInput(f"the file is JSON, but these flags apply only to CSV: {', '.join(flags)}")
    for name in options.types:
        if name not in options.key_columns:
            raise BadInput(f"--type {name}: JSON records are stored as they are, so it applies only to the key")


def _in_chunks(stream: JsonStream) -> Iterator[list[JsonRecord]]:
    records = []
    chars = 0
    for record in stream:
        records.append(record)
        chars += len(record.text)
        if len(records) >= CHUNK_RECORDS or chars > CHUNK_CHARS:
            yield records
            records = []
            chars = 0
    if records:
        yield records


def _warn_about_dots(record: JsonRecord, warnings: WarningSummary) -> None:
    for name in record.fields:
        if "." in name:
            warnings.add(record.line, ("dot", f"no index can use the field {name[:40]!r}, because its name has a dot"))


def _convert(spool: ChunkSpool, columns: Sequence[Column], unit: str) -> Iterator[Chunk]:
    done = 0
    for lines, values, key_cells in spool:
        places = lines if unit == "line" else range(done + 1, done + 1 + len(values))
        done += len(values)
        encoded = [encode_cells(column, cells, places, unit) for column, cells in zip(columns, key_cells, strict=True)]
        yield Chunk(places, values, encoded)
