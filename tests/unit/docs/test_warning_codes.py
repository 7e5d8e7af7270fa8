"""Every warning of the SDK has a code, which the manual lists, and by which Python's filters can select it."""

import ast
import configparser
import pickle
import re
import subprocess
import sys
import warnings
from pathlib import Path

import flotta
import pytest
from flotta import FlottaWarning, IndexWarning, WarningCode

from tests.harness.docs.manual_examples import DOCS, code_of

PAGE = (DOCS / "reference/warnings.md").read_text("utf-8")
SOURCES = {path: path.read_text("utf-8") for path in Path(flotta.__file__).parent.rglob("*.py")}


def test_page_lists_each_code_once():
    assert re.findall(r"(?m)^\| `([a-z-]+)` \|", PAGE) == list(WarningCode)


def test_each_code_is_used():
    used = {name for source in SOURCES.values() for name in re.findall(r"WarningCode\.(\w+)", source)}
    assert used == set(WarningCode.__members__)


def test_each_warning_is_issued_with_a_code():
    calls = [
        ast.unparse(node)
        for source in SOURCES.values()
        if "warn(" in source
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and ast.unparse(node.func) in ("warn", "warnings.warn")
    ]
    assert calls
    assert [call for call in calls if not re.search(r"\bcode=|with_code\(", call)] == []


def test_filters_of_the_pages_pytest_settings_silence_only_their_code():
    settings = configparser.ConfigParser()
    settings.read_string(code_of(PAGE, "ini"))
    _, ignored = settings["pytest"]["filterwarnings"].split()
    action, pattern = ignored.split(":")
    warnings.filterwarnings(action, pattern)
    assert flotta.key(tag=None) == b""
    with (
        pytest.raises(FlottaWarning, match=r" \[empty-table-name\]$") as caught,
        flotta.Client("localhost:1") as client,
    ):
        client.table("")
    assert caught.value.code is WarningCode.EMPTY_TABLE_NAME


def test_option_of_the_interpreter_silences_only_its_code():
    options = re.search(r"`PYTHONWARNINGS=(.*?)`", PAGE)[1].split(",")
    program = "import flotta; print(flotta.key(tag=None)); flotta.Client('localhost:1').table('')"
    command = [sys.executable, *(f"-W{option}" for option in options), "-c", program]
    result = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert (result.returncode, result.stdout) == (1, "b''\n")
    assert result.stderr.endswith(" [empty-table-name]\n")


def test_last_filter_decides_between_a_code_and_the_start_of_a_message():
    warnings.filterwarnings("ignore", "tag-is-none")
    warnings.filterwarnings("error", r"key\(tag=None\)")
    with pytest.raises(FlottaWarning):
        flotta.key(tag=None)
    warnings.filterwarnings("ignore", "tag-.*")
    assert flotta.key(tag=None) == b""


def test_filter_for_a_message_that_begins_like_a_code_does_not_select_it():
    warnings.filterwarnings("ignore", "tag")
    with pytest.raises(FlottaWarning):
        flotta.key(tag=None)


def test_filter_by_the_start_of_a_message_still_matches():
    warnings.filterwarnings("ignore", r"key\(tag=None\) is the empty prefix", FlottaWarning)
    assert flotta.key(tag=None) == b""


def test_pickled_warning_has_its_code_once():
    copy = pickle.loads(pickle.dumps(IndexWarning("text", index="name", code=WarningCode.INDEX_TAG_FORM)))
    assert (str(copy), copy.code, copy.index) == ("text [index-tag-form]", "index-tag-form", "name")
