"""Reading callgrind's profiles, and comparing counts. `make nightly` runs the counting itself."""

import pytest

from bench.counts import run, stored
from bench.counts.profiles import OwnCosts
from scripts import nightly

SETUP = {"tool": "valgrind-3.19.0", "native build": "release"}
PROFILE = """\
events: Ir sysCount sysTime

ob=(1) /lib/libpython.so
fn=(1) evaluate
10 100
cob=(2) /lib/libc.so.6
cfn=(2) send
calls=3 0
* 30 3 1
+2 5
fn=(3) evaluate'2
-1 7

ob=(2)
fn=(2)
0 30 3 1
fn=(4) syscall
0 900 90

ob=(3) /tmp/lockstep.so
fn=(5) park
0 8000
totals: 9042 93 1
"""


def counts(**changed):
    return {"get": {"sdk": {"instructions": 1000, "system calls": 5, "wake-ups": 0} | changed}}


def test_a_profile_counts_neither_calls_twice_nor_the_scheduler():
    costs = OwnCosts()
    costs.add(PROFILE.splitlines(keepends=True))
    assert costs.instructions == {("libpython.so", "evaluate"): 112, ("libc.so.6", "send"): 30}
    assert costs.system_calls.total() == 3
    assert "56.00  libpython.so evaluate" in costs.summary(2)


def test_wake_ups_of_nodes_are_not_checked():
    earlier = {"put": {"nodes": {"instructions": 1000, "wake-ups": 8}}}
    now = {"put": {"nodes": {"instructions": 2000, "wake-ups": 16}}}
    assert stored.rises(now, earlier) == ["put, nodes: instructions rose from 1,000 to 2,000"]


@pytest.mark.parametrize(
    ("setup", "earlier", "now", "status", "text"),
    [
        (SETUP, counts(), counts(instructions=1099), 0, "1,099 (+9.9%)"),
        (SETUP, counts(), counts(instructions=500), 0, "500 (-50.0%)"),
        (SETUP, counts(), counts(instructions=1100), 1, "get, sdk: instructions rose from 1,000 to 1,100"),
        (SETUP, counts(), counts(**{"system calls": 6}), 1, "system calls rose"),
        (SETUP, counts(), counts(**{"wake-ups": 1}), 1, "wake-ups rose"),
        (SETUP, {}, counts(), 1, "get has no earlier counts"),
        (SETUP | {"native build": "quick"}, counts(), counts(), nightly.COUNTS_NOT_COMPARABLE, "quick, here release"),
    ],
)
def test_check_passes_only_comparable_counts_without_a_rise(
    tmp_path, monkeypatch, capsys, setup, earlier, now, status, text
):
    monkeypatch.setattr(run.shutil, "which", lambda tool: tool)
    monkeypatch.setattr(stored, "this_setup", lambda: SETUP)
    monkeypatch.setattr(run, "run_cases", lambda names, folder: None)
    monkeypatch.setattr(run, "counts_of", lambda name, folder, profiles: now[name])
    stored.save(tmp_path / "earlier.json", setup, earlier)
    assert run.main(["--cases", "get", "--check", "--against", str(tmp_path / "earlier.json")]) == status
    assert text in "".join(capsys.readouterr())


def test_every_case_has_stored_counts():
    assert list(stored.load(nightly.ROOT / nightly.STORED_COUNTS, {})[0]) == list(run.CASES)


@pytest.mark.parametrize(("words", "text"), [("--cases got", "unknown case got"), ("--cases get --save", "all cases")])
def test_invalid_options_are_refused(capsys, words, text):
    with pytest.raises(SystemExit):
        run.arguments(words.split())
    assert text in capsys.readouterr().err
