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
from flotta import FlottaWarning, WarningCode
from flotta.contrib._tables import warn_of_unknown_options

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


def ignore_option():
    warn_of_unknown_options("OPTIONS", ["pool_class"], "timeout")


def test_filters_of_the_pages_pytest_settings_silence_only_their_code():
    settings = configparser.ConfigParser()
    settings.read_string(code_of(PAGE, "ini"))
    _, ignored = settings["pytest"]["filterwarnings"].split()
    warnings.filterwarnings(*ignored.split(":"))
    ignore_option()
    with pytest.raises(FlottaWarning, match=r"^text \[index-incomplete-rows\]$"):
        warnings.warn(FlottaWarning("text", code=WarningCode.INDEX_INCOMPLETE_ROWS), stacklevel=1)


def test_option_of_the_interpreter_silences_only_its_code():
    options = re.search(r"`PYTHONWARNINGS=(.*?)`", PAGE)[1].split(",")
    program = (
        "import flotta, warnings\n"
        "for code in flotta.WarningCode: print(code); warnings.warn(flotta.FlottaWarning('text', code=code))"
    )
    command = [sys.executable, *(f"-W{option}" for option in options), "-c", program]
    result = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert (result.returncode, result.stdout.split()) == (1, list(WarningCode))
    assert result.stderr.endswith(" [index-incomplete-rows]\n")


def test_last_filter_decides_between_a_code_and_the_start_of_a_message():
    warnings.filterwarnings("ignore", "ignored-option")
    warnings.filterwarnings("error", "Flotta ignores")
    with pytest.raises(FlottaWarning):
        ignore_option()
    warnings.filterwarnings("ignore", "ignored-.*")
    ignore_option()


def test_filter_for_a_message_that_begins_like_a_code_does_not_select_it():
    warnings.filterwarnings("ignore", "ignored")
    with pytest.raises(FlottaWarning):
        ignore_option()


def test_pickled_warning_has_its_code_once():
    copy = pickle.loads(pickle.dumps(FlottaWarning("text", code=WarningCode.IGNORED_OPTION)))
    assert (str(copy), copy.code) == ("text [ignored-option]", "ignored-option")


def test_import_of_the_removed_class_names_its_replacement():
    with pytest.raises(ImportError, match="Use FlottaWarning"):
        from flotta import IndexWarning  # noqa: F401
