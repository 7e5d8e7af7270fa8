"""Passes None, an empty value and zero to each argument of the SDK and the command line. No such blank may silently
show or delete more than a proper value does, unless the reference says so. The async classes have the same source."""

import enum
import inspect
import os
import shlex
import warnings
from collections.abc import Mapping
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

import flotta
import flotta.hooks
import flotta.testing
import pytest
import typer.main
from flotta import primatomic
from flotta.command_line.support import token_text
from typer.testing import CliRunner

from scripts.gen_api_docs import SDK
from scripts.gen_command_docs import _verbs
from tests.harness.client.built_command_line import command_line
from tests.harness.queues.registrations import no_registrations
from tests.integration.arguments import argument_table as table
from tests.integration.arguments.marked_site import marked_site, marks_in

pytestmark = pytest.mark.slow
RESULTS = (SDK.given | {"Index", "IndexInfo"}) - {"Schedule"}  # classes that programs do not construct


class Effect(NamedTuple):
    failure: str  # empty if the call succeeded
    has_warned: bool
    marks: set[str]  # that it showed or deleted
    count: int = 0

    def exceeds(self, other):
        return bool(self.marks - other.marks) or self.count > other.count


class Findings:
    def __init__(self):
        self.found = {"warns": set(), "widens": set(), "errors": set()}

    def compare(self, name, argument, blank, effect, proper):
        if effect.has_warned and not proper.has_warned:
            self.found["warns"].add(f"{name}({argument}={blank!r})")
        elif effect.exceeds(proper):
            self.found["widens"].add(f"{name}({argument}={blank!r})")

    def error(self, text):
        self.found["errors"].add(text)


def sdk_calls():
    """Each public function, constructor and method that has arguments, by name. A client's are those it adds."""
    calls = {}
    for module in (flotta, primatomic, flotta.hooks, flotta.testing):
        prefix = f"{module.__name__}.".removeprefix("flotta.")
        for name in module.__all__:
            value = getattr(module, name)
            if name.startswith("Async") or inspect.iscoroutinefunction(value):
                continue
            if inspect.isfunction(value):
                calls[prefix + name] = value
            elif inspect.isclass(value) and not issubclass(value, BaseException | enum.Enum):
                calls |= class_calls(prefix + name, value)
    return {name: parameters for name, call in calls.items() if (parameters := parameters_of(call))}


def class_calls(name, kind):
    calls = {} if kind.__name__ in RESULTS else {f"new {name}" if kind.__name__ == "Client" else name: kind}
    for member, value in inspect.getmembers(kind, inspect.isroutine):
        is_inherited = kind is flotta.Client and value is getattr(flotta.Table, member, None)
        if not member.startswith("_") and not is_inherited and not inspect.ismethoddescriptor(value):
            calls[f"{name}.{member}"] = value
    return calls


def parameters_of(call):
    return [parameter for name, parameter in inspect.signature(call).parameters.items() if name != "self"]


def shown_by(result):
    """Reads what a lazy result, or a handle, gives access to."""
    if isinstance(result, flotta.Scan | flotta.JobScan):
        return list(result)
    if isinstance(result, flotta.Watch):
        with result:
            return result.next(20_000)
    if isinstance(result, flotta.Live):
        with result:
            return dict(result)
    if isinstance(result, flotta.Table | flotta.Transaction):
        return list(result.scan())
    if isinstance(result, flotta.Queue):
        return result.peek()
    return result


def run_sdk_call(site, name, parameters, given):
    def call(target, **made):
        values = made | given
        positional = []
        for parameter in parameters:
            if parameter.kind is parameter.VAR_POSITIONAL:
                positional += values.pop(parameter.name, [])
            elif parameter.kind is not parameter.KEYWORD_ONLY:
                positional.append(values.pop(parameter.name, parameter.default))
        result = getattr(target, name.removeprefix("new ").rpartition(".")[2])(*positional, **values)
        if name == "Snapshot.table":
            return list(result.scan())
        if isinstance(result, flotta.Snapshot):
            with result:
                return list(result.scan())
        return result if isinstance(result, flotta.Client) else shown_by(result)

    use = table.USES.get(name) or table.USES[name.rpartition(".")[0]]
    result = None
    failure = ""
    with warnings.catch_warnings(record=True, action="always", category=flotta.FlottaWarning) as caught:
        try:
            with no_registrations():
                result = use(site, call)
        except (flotta.FlottaError, primatomic.PrimatomicError, TypeError, AttributeError) as error:
            failure = repr(error)
    restore = site.restore_namespace if name.startswith("primatomic") else site.restore
    deleted = set() if failure else restore()  # if a failed call did delete something, the next one shows it
    count = result if name.endswith(".count") and isinstance(result, int) else 0
    return Effect(failure, bool(caught), marks_in(repr(result)) | {f"deleted {mark}" for mark in deleted}, count)


def try_sdk_call(site, name, parameters, findings):
    required = [one.name for one in parameters if one.default is one.empty and one.name != "more"]
    valid = {one: table.VALID[one] for one in required if one in table.VALID} | table.row_of(site, name)
    run = partial(run_sdk_call, site, name, parameters)
    usual = run(valid)
    if bool(usual.failure) != (name in table.REFUSED.split()):
        findings.error(f"{name} needs a valid row: {usual.failure}")
    for parameter in parameters:
        argument = parameter.name
        is_list = parameter.kind is parameter.VAR_POSITIONAL
        proper = usual
        if argument in table.NARROWING and argument not in valid:
            proper = run(valid | {argument: table.NARROWING[argument]})
        elif argument not in (*valid, *required, *table.NEUTRAL.split()):
            findings.error(f"{name}({argument}) has no row")
        is_collection = isinstance(valid.get(argument), list | Mapping) and not is_list
        for blank in (None, type(valid[argument])() if is_collection else "", 0):
            is_default = argument not in valid and blank is parameter.default
            effect = usual if is_default else run(valid | {argument: [blank] if is_list else blank})
            findings.compare(name, argument, blank, effect, proper)


@cache
def commands():
    """The arguments of each command that take a value."""
    root = typer.main.get_command(command_line())
    verbs = {"--- nodes": root} | {name.strip(): verb for name, verb in _verbs(root, " ")}
    return {name: [one for one in verb.params if not getattr(one, "is_flag", False)] for name, verb in verbs.items()}


def run_command(site, name, flags, given):
    options = []
    positional = []
    for parameter in commands()[name]:
        if parameter.name in given and parameter.param_type_name == "argument":
            positional.append(given[parameter.name])
        elif parameter.name in given:
            options.append(f"{parameter.opts[0]}={given[parameter.name]}")
    words = [*options, "nodes"] if name == "--- nodes" else [*name.split(), *positional, *options, *flags]
    with warnings.catch_warnings(record=True, action="always", category=flotta.FlottaWarning) as caught:
        result = CliRunner().invoke(command_line(), words, catch_exceptions=False)
    Path("0").unlink(missing_ok=True)  # which a command may have written
    failure = f"{result.exit_code} {result.stderr}" if result.exit_code else ""
    deleted = set() if failure else {f"deleted {mark}" for mark in site.restore()}
    return Effect(failure, bool(caught) or "warning:" in result.stderr, marks_in(result.stdout) | deleted)


def try_command(site, row, findings):
    """Returns the name of the command."""
    known = {"TOKEN": token_text(site.watch_token), "DEAD": site.dead_id, "READY": site.ready_id}
    code, _, *words = shlex.split(row)
    flags = [word for word in words if word.startswith("--") and word != "---"]
    name = " ".join(word for word in words if "=" not in word and word not in flags)
    valid = {key: known.get(value, value) for key, value in (word.split("=", 1) for word in words if "=" in word)}
    run = partial(run_command, site, name, flags)
    usual = run(valid)
    if code not in ("?", (usual.failure or "0").split()[0]):
        findings.error(f"{name} needs a valid row: {usual.failure}")
    for parameter in commands()[name]:
        argument = parameter.name
        proper = usual
        if argument in table.NARROWING and argument not in valid:
            proper = run(valid | {argument: str(table.NARROWING[argument])})
        elif argument not in (*valid, *table.NEUTRAL.split()):
            findings.error(f"{name}({argument}) has no row")
        if argument in table.ADDRESSES:
            if not run(valid | {argument: ""}).has_warned and name not in table.OFFLINE:
                findings.error(f"{name}({argument}='') does not warn")
            continue
        for blank in ("", "0"):
            findings.compare(name.replace(" ", "_"), argument, blank, run(valid | {argument: blank}), proper)
    return name


def expand(rows):
    pairs = (row.split("|") for row in rows.strip().splitlines())
    return {f"{name}({blank})" for names, blanks in pairs for name in names.split() for blank in blanks.split()}


def test_no_blank_argument_silently_widens_a_call(tmp_path, monkeypatch):
    findings = Findings()
    calls = sdk_calls()
    monkeypatch.chdir(tmp_path)
    (tmp_path / "txn.json").write_text('{"then": [{"get": "mark2"}]}')
    (tmp_path / "rows.csv").write_text("id,name\n1,ann\n")
    (tmp_path / "empty.toml").write_text("")
    for name in [name for name in os.environ if name.startswith(("FLOTTA_", "PRIMATOMIC_"))]:
        monkeypatch.delenv(name)
    with marked_site(tmp_path) as site:
        for name, value in (site.variables | {"FLOTTA_CONFIG": "empty.toml"}).items():
            monkeypatch.setenv(name, value)
        for name, parameters in calls.items():
            if name not in table.NOT_RUN:
                try_sdk_call(site, name, parameters, findings)
        tried = {try_command(site, row, findings) for row in table.COMMANDS.strip().splitlines()}

    others = {name: " ".join(one.name for one in parameters) for name, parameters in (calls | commands()).items()}
    assert {name: others[name] for name in table.NOT_RUN.keys() | (commands().keys() - tried)} == table.NOT_RUN
    expected = {"warns": expand(table.WARNS), "widens": expand(table.DOCUMENTED), "errors": set()}
    differences = {kind: sorted(found ^ expected[kind]) for kind, found in findings.found.items()}
    assert not any(differences.values()), str(differences)
