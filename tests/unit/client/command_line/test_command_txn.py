"""Files of `flotta txn`: their meaning, and the errors for wrong ones."""

from __future__ import annotations

import codecs
import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from flotta.bulk.fields import BadInput
from flotta.command_line.txn_files import txn_of, with_file_field_names
from flotta_proto.flotta.txn_pb2 import AddStep, Compare, DeleteStep, GetStep, PutStep, Step, TouchStep, Txn

from tests.harness.client.built_command_line import command_line


def test_every_condition_and_step_is_parsed() -> None:
    text = json.dumps(
        {
            "if": [
                {"key": "a", "exists": True},
                {"key": "b", "exists": False},
                {"key": "c", "version": 17, "relation": "less"},
                {"key_base64": "/w==", "value": "5"},
            ],
            "then": [
                {"put": "a", "value_base64": "AAE=", "ttl_ms": 500},
                {"add": "hits"},
                {"add": "hits", "number": -5},
                {"add": "hits", "min": -9, "max": 0},
                {"touch": "c", "ttl_ms": 9},
                {"persist": "c"},
                {"delete": "tmp:", "prefix": True},
            ],
            "else": [{"get": "a"}, {"get": "user:", "prefix": True, "limit": 10}, {"delete": "b"}],
        }
    )
    assert txn_of(text) == Txn(
        compares=[
            Compare(key=b"a"),
            Compare(key=b"b", relation=Compare.NOT_EQUAL),
            Compare(key=b"c", target=Compare.VERSION, version=17, relation=Compare.LESS),
            Compare(key=b"\xff", target=Compare.VALUE, value=b"5"),
        ],
        success=[
            Step(put=PutStep(key=b"a", value=b"\x00\x01", ttl_ms=500)),
            Step(add=AddStep(key=b"hits", number=1, default_ttl=True)),
            Step(add=AddStep(key=b"hits", number=-5, default_ttl=True)),
            Step(bounded_add={"key": b"hits", "number": 1, "min": -9, "max": 0, "default_ttl": True}),
            Step(touch=TouchStep(key=b"c", ttl_ms=9)),
            Step(touch=TouchStep(key=b"c")),
            Step(delete=DeleteStep(key=b"tmp:", range_end=b"tmp;")),
        ],
        failure=[
            Step(get=GetStep(key=b"a")),
            Step(get=GetStep(key=b"user:", range_end=b"user;", limit=10)),
            Step(delete=DeleteStep(key=b"b")),
        ],
    )


def test_everything_allows_an_empty_prefix() -> None:
    text = json.dumps({"then": [{kind: "", "prefix": True, "everything": True} for kind in ("get", "delete")]})
    assert txn_of(text).success == [Step(get=GetStep(range_end=b"")), Step(delete=DeleteStep(range_end=b""))]


def test_whole_numbers_may_be_written_as_floats() -> None:
    text = '{"then": [{"put": "a", "value": "", "ttl_ms": 5e3}, {"add": "a", "number": -9007199254740993.0}]}'
    assert txn_of(text).success == [
        Step(put=PutStep(key=b"a", ttl_ms=5_000)),
        Step(add=AddStep(key=b"a", number=-9007199254740993, default_ttl=True)),
    ]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "it is not JSON: Expecting value: line 1"),
        ("[]", "it is not a JSON object with if, then and else"),
        ('{"if": []}', "it has neither conditions nor steps"),
        ('{"if": [{"key": "a", "exists_base64": true}]}', "if[0]: unknown field 'exists_base64'"),
        (
            '{"then": [{"put": "a", "value": "", "ttl_ms_base64": 5}]}',
            "unknown field 'ttl_ms_base64'; the valid fields are put",
        ),
        ('{"when": []}', "unknown field 'when'; the valid fields are if, then, else"),
        ('{"then": {}}', "then is not a list"),
        ('{"then": [1]}', "then[0] is not a JSON object"),
        ('{"then": [], "then": []}', "the field 'then' appears twice"),
        ('{"if": [{"key": "a"}]}', "if[0] must have one of exists, version and value; it has none"),
        ('{"if": [{"key": "a", "version": 1, "value": ""}]}', "it has version and value"),
        ('{"if": [{"version": 1}]}', "if[0]: key is missing"),
        ('{"if": [{"key": "a", "exists": "yes"}]}', 'exists is the string "yes"; it must be true or false'),
        ('{"if": [{"key": "a", "value": "", "relation": "<"}]}', "relation is '<'; it must be one of equal, not_equal"),
        (
            '{"then": [{"get": "a", "put": "b"}]}',
            "then[0] must have one of get, put, delete, add, touch, persist; it has get and",
        ),
        ('{"then": [{"get": "a"}, {"put": "a"}]}', "then[1]: value is missing"),
        (
            '{"then": [{"get": "a", "vale": 1}]}',
            "then[0]: unknown field 'vale'; the valid fields are get, prefix, everything, limit",
        ),
        ('{"then": [{"add": "a", "number": 1.5}]}', "then[0]: number is 1.5; it must be a whole number from -92233"),
        ('{"then": [{"delete": "", "prefix": true}]}', "then[0] has an empty prefix"),
        ('{"else": [{"get": "", "prefix": true, "everything": false}]}', 'add "everything": true'),
        ('{"then": [{"get": "a", "prefix": true, "limit": 0}]}', "limit is 0; it must be a whole number from 1"),
        ('{"then": [{"put": "a", "value": "", "ttl_ms": 0}]}', "ttl_ms is 0; it must be more than 0. Omit it"),
        ('{"then": [{"put": "a", "value": "", "ttl_ms": 1800000000000}]}', "which is a point in time"),
        ('{"then": [{"touch": "a", "ttl_ms": 0}]}', 'write {"persist": KEY}'),
        ('{"then": [{"touch": "a"}]}', "then[0]: ttl_ms is missing"),
        ('{"then": [{"touch": "a", "ttl_ms": null}]}', "then[0]: ttl_ms is null"),
        ('{"then": [{"touch": "a", "ttl_ms": "500"}]}', 'then[0]: ttl_ms is the string "500"'),
        ('{"if": [{"key": "a", "version": "7"}]}', "to 9223372036854775807, without quotes"),
        ('{"then": [{"get": "a", "prefix": "true"}]}', "it must be true or false, without quotes"),
        (" \n", "the input is empty"),
        ("```json\n{}\n```", "remove the Markdown code fence"),
        ('// pay\n{"then": [{"get": "a"}]}', "JSON does not allow comments"),
        ('{"then": [{"get": "a"},\n]}', "remove the trailing comma"),
        ("{\u201cthen\u201d: []}", "need straight double quotes"),
        ('{"if": [{"key": "a", "exists": True}]}', "JSON spells these true, false and null"),
    ],
)
def test_errors_name_the_invalid_part(text: str, said: str) -> None:
    with pytest.raises(BadInput) as caught:
        txn_of(text)
    assert said in str(caught.value)


def test_cluster_errors_use_the_field_names_of_the_file() -> None:
    assert with_file_field_names("txn.failure[3].key is 2000 bytes long") == "else[3].key is 2000 bytes long"


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (b'{"then": [{"get": "\xe4"}]}', "it is not valid UTF-8 at byte 19"),
        (codecs.BOM_UTF8 + b"{}x\r\n", "it is not JSON: Extra data: line 1 column 3"),
        ("{}x".encode("utf-16"), "it is not JSON: Extra data: line 1 column 3"),
    ],
)
def test_common_file_variants_are_parsed(tmp_path: Path, data: bytes, said: str) -> None:
    file = tmp_path / "txn.json"
    file.write_bytes(data)
    ended = CliRunner().invoke(command_line(), ["txn", str(file)])
    assert ended.exit_code == 2
    assert f"{file}: {said}" in ended.stderr.replace("\n        ", " ")


def test_long_token_is_refused_before_it_is_sent() -> None:
    environ = {"FLOTTA_TOKEN": "t" * 70_000}
    ended = CliRunner().invoke(command_line(), ["txn", "-"], input='{"then": [{"get": "a"}]}', env=environ)
    assert ended.exit_code == 2
    assert "token has 70000 characters; the limit is 8185" in ended.stderr


def test_missing_file_is_reported(tmp_path: Path) -> None:
    ended = CliRunner().invoke(command_line(), ["txn", str(tmp_path / "none")])
    assert ended.exit_code == 2
    assert "it cannot be read: No such file or directory" in ended.stderr
