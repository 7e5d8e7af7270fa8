"""A property of the SDK and the command line: no call reads, deletes or writes more with a blank argument than it does
with a real value, apart from `EXCEPTIONS`. The blanks are None, an empty value and zero.

Each argument is tried alone, and beside other optional ones. The seed picks those, the spelling of each blank, and the
order of the calls.
"""

import os
from collections.abc import Mapping
from datetime import timedelta
from functools import partial
from random import Random

import pytest

from tests.integration.arguments import argument_table as table
from tests.integration.arguments.command_calls import commands, parse_row, run_command
from tests.integration.arguments.marked_site import marked_site
from tests.integration.arguments.sdk_calls import run_sdk_call, sdk_calls

pytestmark = pytest.mark.slow
SEED = int(os.environ.get("BLANKS_SEED", "1"))


class Trials:
    """Runs calls with blanks, and collects what widens them."""

    def __init__(self, seed):
        self.random = Random(seed)
        self.widenings = {}  # what each did beyond the real value, by call and blank
        self.table_errors = []

    def try_arguments(self, name, run, valid, blanks):
        """`blanks` has those of each argument, by their kind."""
        narrowing = {argument: table.NARROWING[argument] for argument in blanks if argument in table.NARROWING}
        usual = run(valid)
        for argument, kinds in blanks.items():
            if argument not in (*valid, *narrowing, *table.NEUTRAL.split()):
                self.table_errors.append(f"{name}({argument}) has no row")
            proper = {argument: narrowing[argument]} | valid if argument in narrowing else valid
            self._compare(name, run, argument, kinds, proper, usual if proper is valid else run(proper))
            if argument in narrowing and len(narrowing) > 1:
                beside = dict(self.random.sample(sorted(narrowing.items()), 2)) | proper
                if not (effect := run(beside)).failure:
                    self._compare(name, run, argument, kinds, beside, effect)
        return usual

    def _compare(self, name, run, argument, kinds, proper, proper_effect):
        for kind, blank in kinds.items():
            given = proper | {argument: blank}
            if excess := run(given).beyond(proper_effect):
                self.widenings[f"{name}({argument}={kind})"] = f"{given}: {excess}"

    def blanks_like(self, name, value):
        """The blanks of an argument whose real value is `value`."""
        if isinstance(value, list | Mapping):
            empty = type(value)()
        else:
            empty = self.random.choice(["", b"", bytearray()]) if name in table.BYTES_TOO else ""
        zeros = [0, 0.0, timedelta()] if name.endswith("_ms") else [0]
        return {"None": None, "empty": empty, "zero": self.random.choice(zeros)}

    def shuffled(self, items):
        return self.random.sample(list(items), len(items))

    def check(self, tried):
        """`tried` has the names of the calls. An exception that no call needs is an error too."""
        rows = (row.split("|") for row in table.EXCEPTIONS.strip().splitlines())
        allowed = {
            f"{name}({blank})"
            for names, blanks in rows
            for name in tried & set(names.split())
            for blank in blanks.split()
        }
        problems = self.table_errors + [f"{call} does not widen" for call in sorted(allowed - self.widenings.keys())]
        problems += [f"{call} with {how}" for call, how in sorted(self.widenings.items()) if call not in allowed]
        assert not problems, "\n".join([f"BLANKS_SEED={SEED}", *problems])


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("blanks")
    (folder / "txn.json").write_text('{"then": [{"get": "mark2"}]}')
    (folder / "rows.csv").write_text("id,name\n1,ann\n")
    (folder / "empty.toml").write_text("")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        for name in [name for name in os.environ if name.startswith(("FLOTTA_", "PRIMATOMIC_"))]:
            patch.delenv(name)
        with marked_site(folder) as site:
            for name, value in (site.variables | {"FLOTTA_CONFIG": "empty.toml"}).items():
                patch.setenv(name, value)
            yield site


def try_sdk_call(site, trials, name, parameters):
    required = [parameter.name for parameter in parameters if parameter.default is parameter.empty]
    valid = {argument: table.VALID[argument] for argument in required if argument in table.VALID}
    valid |= table.row_of(site, name)
    blanks = {}
    for parameter in parameters:
        if parameter.kind is parameter.VAR_POSITIONAL:
            blanks[parameter.name] = {kind: [blank] for kind, blank in trials.blanks_like(parameter.name, "").items()}
        else:
            blanks[parameter.name] = trials.blanks_like(parameter.name, valid.get(parameter.name))
    usual = trials.try_arguments(name, partial(run_sdk_call, site, name, parameters), valid, blanks)
    if bool(usual.failure) != (name in table.REFUSED.split()):
        trials.table_errors.append(f"{name} needs a valid row: {usual.failure}")


def try_command(site, trials, row):
    blanks = {
        parameter.name: {"empty": ""} if parameter.name in table.ADDRESSES else {"empty": "", "zero": "0"}
        for parameter in commands()[row.name]
    }
    run = partial(run_command, site, row.name, row.flags)
    usual = trials.try_arguments(row.name.replace(" ", "_"), run, row.valid, blanks)
    if row.exit_code not in ("?", (usual.failure or "0").split()[0]):
        trials.table_errors.append(f"{row.name} needs a valid row: {usual.failure}")


def test_no_blank_widens_a_call_of_the_sdk(site):
    trials = Trials(SEED)
    calls = {name: parameters for name, parameters in sdk_calls().items() if name not in table.NOT_RUN}
    for name, parameters in trials.shuffled(calls.items()):
        try_sdk_call(site, trials, name, parameters)
    trials.check(calls.keys())


def test_no_blank_widens_a_command(site):
    trials = Trials(SEED)
    rows = [parse_row(site, row) for row in table.COMMANDS.strip().splitlines()]
    for row in rows:  # in order, because some need what an earlier one has made
        try_command(site, trials, row)
    trials.check({row.name.replace(" ", "_") for row in rows})
    untried = table.NOT_RUN.keys() | (commands().keys() - {row.name for row in rows})
    calls = sdk_calls() | commands()
    assert {name: " ".join(parameter.name for parameter in calls[name]) for name in untried} == table.NOT_RUN
