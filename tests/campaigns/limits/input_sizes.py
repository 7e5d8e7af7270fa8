"""Limits of files, tokens and typed values. These checks need no cluster, so the unit tests run them too."""

import asyncio
import io
import json
import tempfile
from contextlib import contextmanager
from pathlib import Path

from flotta import Client, local_cluster
from flotta._core.typed.json_codec import JsonCodec
from flotta.bulk.fields import BadInput
from flotta.bulk.formats import read_rows
from flotta.bulk.journal import Journal, UnusableJournal
from flotta.bulk.records.options import RecordOptions
from flotta.bulk.records.reading import read_records
from flotta.command_line import config
from flotta.command_line.txn_files import read_txn_text
from flotta_consensus.durable_files import DISK
from flotta_runtime.config.texts import read_toml, secret_in
from flotta_runtime.errors import StartupError
from flotta_runtime.tls.process_tls import Tls, TlsError, TlsFiles
from flotta_server.records import JoinFile

from tests.campaigns.limits.limit_checks import check, refused

CHECKS = {}
"""The functions by item. Each receives the numbers of its row."""


def local_check(item):
    def register(function):
        async def run(_target, *numbers):
            await asyncio.to_thread(function, *numbers)
            return "as stated"

        run.__name__ = function.__name__
        check(item)(run)
        CHECKS[item] = function

    return register


def stream(text):
    return io.BufferedReader(io.BytesIO(text.encode()))


def load_record(text):
    with read_records(stream(text), RecordOptions(("id",))) as records:
        (row,) = records.rows
    return row.value


def load_row(text):
    (row,) = read_rows(stream(text), as_is=True)
    return row.value


def padded(begin, end, size, filler=" "):
    return begin + filler * (size - len(begin) - len(end)) + end


@contextmanager
def file_with(text, name="file"):
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / name
        path.write_text(text)
        yield path


@local_check("record in a file")
def record_size(size):
    assert len(load_record(padded('{"id":1,"a":"', '"}', size, "x"))) == size
    with refused(size, BadInput):
        load_record(padded('{"id":1,"a":"', '"}', size + 1, "x"))


@local_check("cells in a row of CSV")
def csv_cells(count):
    row = "1" + ",x" * (count - 1)
    header = ",".join(["id", *(f"c{number}" for number in range(1, count))])
    assert len(json.loads(load_record(f"{header}\n{row}\n"))) == count
    with refused(count, BadInput):
        load_record(f"{header},more\n{row},x\n")


@local_check("row of a key and a value, in CSV")
def csv_row(chars):
    header = "key,value,version\n"  # the last column is ignored
    assert load_row(header + padded("a,b,", "\n", chars, "1")) == b"b"
    with refused(chars, BadInput):
        load_row(header + padded("a,b,", "\n", chars + 1, "1"))


@local_check("row of a key and a value, in JSON")
def json_row(size, unquoted):
    begin = '{"key":"a","value":"b","version":"'
    assert load_row(padded(begin, '"}', size, "1")) == b"b"
    with refused(size, BadInput):
        load_row(padded(begin, '"}', size + 1, "1"))
    spaces = " " * (unquoted - len("{:,:}"))
    assert load_row(f'{{"key":"a",{spaces}"value":"b"}}') == b"b"
    with refused(unquoted, BadInput):
        load_row(f'{{"key":"a",{spaces} "value":"b"}}')


@local_check("file of flotta txn")
def txn_file(size, unquoted):
    assert len(read_txn_text(stream(padded('"', '"', size, "x")))) == size
    with refused(size, BadInput):
        read_txn_text(stream(padded('"', '"', size + 1, "x")))
    assert len(read_txn_text(stream("[ " * unquoted))) == 2 * unquoted
    with refused(unquoted, BadInput):
        read_txn_text(stream("[" * (unquoted + 1)))


@local_check("settings or configuration file")
def toml_file(size, levels, parts):
    def read(text):
        with file_with(text) as path:
            return read_toml(path)

    assert read(padded("a = 1", "", size)) == {"a": 1}
    with refused(size, config.EndpointError), file_with(padded("", "", size + 1)) as path:
        config.load(path, {})
    assert read("a = " + "[" * levels + "]" * levels)
    with refused(f"line 2 is nested more than {levels} levels", ValueError):
        read("a = [\n" + "{a = " * levels)
    assert read(".".join("a" * parts) + " = 1.5")
    for line in ("{} = 1", "[{}]", "b = {{{} = 1}}"):
        with refused(f"line 3 has a key of more than {parts} parts", ValueError):
            read('s = """\n"""\n' + line.format(" . ".join(['"#="'] * (parts + 1))))
    text = "[{." * 100
    strings = f'''a = "\\"{text}" # {text}\nb = '{text}'\nc = """"{text}\n{text}""""\nd = \'\'\'\n{text}\'\'\'\n'''
    assert [*read(f"{strings}e = [{'0.5,' * 100}]")] == [*"abcde"]


@local_check("file with a token or keys; identity, join or progress file")
def small_file(size):
    with file_with(padded("secret", "", size)) as path:
        assert secret_in(path) == "secret"
    with file_with(padded("secret", "", size + 1), local_cluster.ENDPOINT_FILE) as path:
        for read, error in (
            (secret_in, ValueError),
            (DISK.read, OSError),
            (JoinFile.read, StartupError),
            (lambda path: Journal(path).read(), UnusableJournal),
            (lambda path: local_cluster.look(path.parent), local_cluster.LocalClusterError),
        ):
            with refused(size, error):
                read(path)


@local_check("file with certificates or a private key")
def pem_file(size):
    with refused("holds no", TlsError), file_with(" " * size) as path:
        Tls(TlsFiles(ca_file=path))
    with refused(size, TlsError), file_with(" " * (size + 1)) as path:
        Tls(TlsFiles(ca_file=path))


@local_check("token")
def token(chars):
    Client("localhost:1", token="t" * chars).close()
    with refused(chars):
        Client("localhost:1", token="t" * (chars + 1))


@local_check("nesting of a typed value")
def typed_nesting(levels):
    def nested(depth):
        value = 1
        for _ in range(depth):
            value = {"a": value}
        return value

    codec = JsonCodec(dict, by_alias=False)
    assert codec.decode(codec.encode(nested(levels))) == nested(levels)
    for depth in (levels + 1, 100 * levels):
        with refused(levels, TypeError):
            codec.encode(nested(depth))
