"""Rules for every command, also future ones: JSON output, exit codes, a next step in each error, and completion."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from flotta.command_line.help_pages import description
from flotta.command_line.support import Exit

from tests.harness.client.built_command_line import command_line
from tests.harness.client.fake_admin import FakeAdmin

pytestmark = pytest.mark.slow

UNREACHABLE = "127.0.0.1:1"
BY_THEMSELVES = {"dev", "worker"}
"""These commands run until they are stopped, and have no result."""
ENDLESS = {"watch-map"}
INPUTS = {"load": '{"key": "k", "value": "v"}\n', "txn": '{"then": [{"get": "k"}]}'}
"""On standard input."""
SAMPLES = {
    "table set": ("orders", "--read-only"),
    "credential grant": ("billing", "write", "--table", "orders"),
    "credential revoke": ("billing", "--table", "orders"),
    "index create": ("email", "email:str"),
    "put": ("k", "v"),
    "queue put": ("mail", "v"),
    "queue cancel": ("mail", "0" * 32),
    "queue schedule": ("mail", "digest", "0 9 * * *", "v"),
    "queue purge": ("mail", "--yes"),
    "queue move": ("mail", "newsletter"),
    "load": ("-",),
    "txn": ("-",),
    "move": ("shard-0", "node-1", "node-2"),
    "recover": ("shard-0", "--unsafe", "--yes"),
    "ready": (UNREACHABLE,),
    "reshard": ("8",),
    "server certificate": ("billing", "--out", "billing.pem"),
    "server rotate": ("switch",),
    "table replicas": ("orders", "3"),
    "rewrite": ("copy:copy",),
    "table drop": ("orders", "--yes"),
    "table undo": ("orders", "--before", "orders-before", "--after", "orders-after"),
    "mirror promote": ("orders",),
    "mirror rejoin": ("orders",),
}
"""What makes a verb's call a good one, where it is more than its required arguments."""
APP: Any = command_line()
COMMANDS: dict[str, Any] = {
    f"{name} {inner}".strip(): command
    for name, found in APP.commands.items()
    for inner, command in getattr(found, "commands", {"": found}).items()
}
"""Those of a group by both names, such as `table create`."""
VERBS = sorted(set(COMMANDS) - BY_THEMSELVES)
ON_A_DIRECTORY = {"server certificate", "server check", "server rotate", "server settings"}
ADDRESSED_VERBS = [verb for verb in VERBS if verb not in ON_A_DIRECTORY]
Run = Callable[..., Any]


def flags(verb: str) -> set[str]:
    return {name for one in COMMANDS[verb].params if one.param_type_name == "option" for name in one.opts}


def sample(verb: str) -> tuple[str, ...]:
    params = COMMANDS[verb].params
    needed = [one for one in params if one.param_type_name == "argument" and one.required]
    return SAMPLES.get(verb, tuple("shard-0" for _ in needed))


def admin_sample(verb: str) -> tuple[str, ...]:
    return (*sample(verb), "--lost") if verb == "table drop" else sample(verb)


def quickly(verb: str) -> tuple[str, ...]:
    return ("--timeout", "300ms") if "--timeout" in flags(verb) else ()


READS = (
    "archive",
    "check",
    "coordinator list",
    "credential list",
    "credential log",
    "may-restart",
    "mirror kept",
    "mirror list",
    "ops",
    "server list",
    "why",
)
ASK_FIRST = ("init", "mirror copy", "mirror promote", "mirror rejoin")
"""They begin with a read, so a service that refuses everything is not asked for a change."""
ADMIN_VERBS = [verb for verb in VERBS if "--admin-key-file" in flags(verb)]


@pytest.fixture
def flotta_cli(tmp_path: Path) -> Run:
    def run(*arguments: str, **changes: str) -> Any:
        environ = {
            "FLOTTA_GATEWAY": UNREACHABLE,
            "FLOTTA_COORDINATORS": UNREACHABLE,
            "FLOTTA_ADMIN": f"http://{UNREACHABLE}",
            "FLOTTA_ADMIN_API_KEY": "a-key",
            "FLOTTA_DATA": str(tmp_path),
            "FLOTTA_CONFIG": "",
            "XDG_CONFIG_HOME": str(tmp_path),
            "TERM": "dumb",
            "COLUMNS": "200",
        }
        given = next((INPUTS[word] for word in arguments if word in INPUTS), None)
        return CliRunner(env=environ | changes).invoke(command_line(), list(arguments), given, prog_name="flotta")

    return run


@pytest.fixture
def admin() -> Iterator[FakeAdmin]:
    with FakeAdmin() as admin:
        yield admin


def check_error(ended: Any, code: Exit) -> str:
    """It ended so, with a sentence and what to do next; returns the latter."""
    assert ended.exit_code == code, (ended.exit_code, ended.output)
    lines = ended.stderr.splitlines()
    assert lines[0].startswith("flotta: "), ended.stderr
    assert "Traceback" not in ended.output
    hints = [line.strip() for line in lines if line.startswith("        ")]
    assert hints, f"nothing says what to do next: {ended.stderr}"
    return " ".join(hints)


def test_expected_verbs_exist() -> None:
    wanted = {
        "put",
        "get",
        "del",
        "scan",
        "watch-map",
        "cluster",
        "nodes",
        "shards",
        "why",
        "move",
        "transfer",
        "drain",
    }
    assert set(VERBS) >= wanted | {"rebalance", "ops", "status"}


@pytest.mark.parametrize("verb", VERBS)
def test_every_verb_supports_json_and_a_timeout(verb: str) -> None:
    assert "--json" in flags(verb)
    assert verb in ENDLESS or "--timeout" in flags(verb)
    assert description(COMMANDS[verb]).summary.endswith("."), "its help is a sentence"


@pytest.mark.parametrize("json_", [(), ("--json",)])
@pytest.mark.parametrize("verb", [verb for verb in ADDRESSED_VERBS if verb != "ready"])  # it asks only one process
def test_unreachable_cluster_is_explained(flotta_cli: Run, verb: str, json_: tuple[str, ...]) -> None:
    ended = flotta_cli(*verb.split(), *sample(verb), *quickly(verb), *json_)
    hint = check_error(ended, Exit.UNAVAILABLE)
    assert "flotta dev" in hint
    named = [flag for flag in ("--gateway", "--coordinators", "--admin") if flag in hint]
    assert named and set(named) <= flags(verb), "it names a flag that this verb has"
    assert UNREACHABLE in ended.stderr or "FLOTTA_" in ended.stderr, "it says where it looked"
    assert verb in ("status", "export") or not ended.stdout  # export leaves visibly incomplete output


@pytest.mark.parametrize("verb", ADMIN_VERBS)
def test_wrong_or_missing_key_is_explained(flotta_cli: Run, admin: FakeAdmin, verb: str) -> None:
    for key in ("wrong", ""):
        ended = flotta_cli(*verb.split(), *admin_sample(verb), FLOTTA_ADMIN=admin.url, FLOTTA_ADMIN_API_KEY=key)
        assert "FLOTTA_ADMIN_API_KEY" in check_error(ended, Exit.USAGE)
        assert not ended.stdout
    assert admin.asked == []


REFUSALS = {
    400: Exit.USAGE,
    404: Exit.NOT_FOUND,
    409: Exit.CONDITION,
    429: Exit.UNAVAILABLE,
    503: Exit.UNAVAILABLE,
    504: Exit.UNKNOWN,
    500: Exit.FAILED,
}


@pytest.mark.parametrize("verb", ADMIN_VERBS)
def test_admin_service_errors_are_explained(
    flotta_cli: Run, admin: FakeAdmin, monkeypatch: pytest.MonkeyPatch, verb: str
) -> None:
    for status, code in REFUSALS.items():
        refusal = (status, {"error": "E", "message": "the reason"})
        monkeypatch.setattr(admin, "answer", lambda *asked, refusal=refusal: refusal)
        ended = flotta_cli(*verb.split(), *admin_sample(verb), FLOTTA_ADMIN=admin.url)
        is_read = verb in (*READS, *ASK_FIRST) and code is Exit.UNKNOWN  # nothing was begun that could be in doubt
        assert not is_read or "may have been" not in ended.stderr
        check_error(ended, Exit.UNAVAILABLE if is_read else code)
        assert "the reason" in ended.stderr, status


@pytest.mark.parametrize("verb", VERBS)
def test_bad_arguments(flotta_cli: Run, verb: str) -> None:
    unknown = flotta_cli(*verb.split(), *sample(verb), "--no-such-flag")
    assert unknown.exit_code == Exit.USAGE
    assert f"flotta {verb} --help" in unknown.stderr
    missing = flotta_cli(*verb.split()) if sample(verb) else None
    if missing is not None:
        assert missing.exit_code == Exit.USAGE, missing.output
        assert "--help" in missing.stderr or check_error(missing, Exit.USAGE)
    if "--timeout" in flags(verb):
        assert "90s" in check_error(flotta_cli(*verb.split(), *sample(verb), "--timeout", "soon"), Exit.USAGE)
    for flag in sorted({"--gateway", "--coordinators", "--admin"} & flags(verb)):
        assert "come from" in check_error(flotta_cli(*verb.split(), *sample(verb), flag, "nonsense:x"), Exit.USAGE)


@pytest.mark.parametrize("verb", ADDRESSED_VERBS)
def test_missing_config_file(flotta_cli: Run, verb: str, tmp_path: Path) -> None:
    absent = flotta_cli("--config", str(tmp_path / "absent.toml"), *verb.split(), *sample(verb))
    assert "absent.toml" in absent.stderr and check_error(absent, Exit.USAGE)


@pytest.mark.parametrize("shell", ["bash", "zsh"])
def test_every_verb_and_flag_is_completed(flotta_cli: Run, shell: str) -> None:
    def completed(words: str) -> str:
        found = flotta_cli(
            _FLOTTA_COMPLETE=f"{shell}_complete",
            COMP_WORDS=words,
            COMP_CWORD=str(len(words.split(" ")) - 1),
        )
        assert (found.exit_code, found.stderr) == (0, ""), found.output
        return str(found.stdout)

    for verb in VERBS:
        assert verb.split()[-1] in completed(f"flotta {verb[:-1]}")
        assert "--json" in completed(f"flotta {verb} --js")


def test_id_completion_is_silent_when_none_are_known(flotta_cli: Run) -> None:
    for config in ("", "/no/such/file"):
        found = flotta_cli(
            _FLOTTA_COMPLETE="bash_complete", COMP_WORDS="flotta why no", COMP_CWORD="2", FLOTTA_CONFIG=config
        )
        assert (found.exit_code, found.output.strip()) == (0, ""), "completion must not print errors"
