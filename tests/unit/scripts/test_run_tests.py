"""A run of the suite passes only if every step did, and no test was skipped. Nothing runs twice."""

import shlex

import pytest

from scripts.run_tests import Step, main, run_suite, verdict

CARGO = "test result: ok. 7 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.15s\n"
PYTEST = "=========== 20 passed, 3 deselected in 75.10s (0:01:15) ============\n"


def steps(cargo=CARGO, python=PYTEST, exit_code=0):
    return [Step("native tests", 0, cargo * 2, 1), Step("Python tests", exit_code, python, 1)]


def test_the_totals_add_up_cargo_and_pytest():
    assert verdict("test", steps(), 125) == (True, "make test passed in 2 min 5 s: 34 passed, 0 failed, 0 skipped")


@pytest.mark.parametrize(
    ("run", "end"),
    [
        (steps(exit_code=3), "34 passed, 0 failed, 0 skipped; Python tests exited with 3"),
        (steps(python="== 1 failed, 2 passed, 2 errors in 1.00s ==\n"), "16 passed, 3 failed, 0 skipped"),
        (steps(python="== 2 passed, 1 skipped, 1 xfailed in 1.00s ==\n"), "16 passed, 0 failed, 2 skipped"),
        (steps(python=PYTEST + "\x1b[31m== 1 failed in 1.00s\x1b[0m ==\n"), "14 passed, 1 failed, 0 skipped"),
        (steps(cargo=CARGO.replace("0 ignored", "1 ignored")), "34 passed, 0 failed, 2 skipped"),
        (steps(python=""), "14 passed, 0 failed, 0 skipped"),
    ],
    ids=["pytest crashed", "failures", "skips", "nested run", "ignored by cargo", "no Python tests"],
)
def test_anything_else_fails_the_run(run, end):
    assert verdict("test", run, 5) == (False, f"make test FAILED in 0 min 5 s: {end}")


def test_a_failed_parallel_step_ends_the_run_and_is_not_retried(tmp_path, capsys):
    log = tmp_path / "log"
    append = f">> {shlex.quote(str(log))}"
    stages = [
        {"Python tests": f"printf {shlex.quote(PYTEST)}", "lint": f"echo lint {append}; echo unused import; exit 4"},
        {"later": f"echo later {append}"},
    ]
    assert not run_suite("test", stages)
    assert log.read_text() == "lint\n"
    output = capsys.readouterr().out
    assert "unused import" in output
    assert output.endswith("20 passed, 0 failed, 0 skipped; lint exited with 4\n")


def test_mac_is_told_which_suite_to_run(monkeypatch, capsys):
    monkeypatch.setattr("platform.system", lambda: "Darwin")
    monkeypatch.setattr("sys.argv", ["run_tests.py", "test"])
    monkeypatch.setattr("scripts.run_tests.SUITES", {"test": ()})
    assert main() == 2
    assert "run `make test-dev`" in capsys.readouterr().err
