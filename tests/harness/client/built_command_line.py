"""The command line, built once for all tests of a process: that takes longer than most commands."""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from flotta import cli

command_line: Any = cache(cli.build)


def run_main(words: Sequence[str], environment: Mapping[str, str]) -> tuple[object, bytes, bytes]:
    """Call the program's `main` in this process, with /dev/null as its input. Returns exit code, output and errors."""
    output, errors = io.BytesIO(), io.BytesIO()
    stdout, stderr = io.TextIOWrapper(output, "utf-8"), io.TextIOWrapper(errors, "utf-8")
    with (
        Path(os.devnull).open() as nothing,
        mock.patch.dict(os.environ, environment, clear=True),
        mock.patch.multiple(sys, argv=["flotta", *words], stdin=nothing, stdout=stdout, stderr=stderr),
        mock.patch.object(sys.modules["__main__"], "__package__", None),  # else the program is "python -m pytest"
        pytest.raises(SystemExit) as ended,
    ):
        cli.main()
    stderr.flush()
    return ended.value.code, output.getvalue(), errors.getvalue()
