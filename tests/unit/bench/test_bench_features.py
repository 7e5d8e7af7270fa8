"""The part `features`: its cases, inputs, options and tables. tests/e2e/bench runs the cases."""

import contextlib
import re
from dataclasses import asdict

import pytest

from bench import ROOT, suite
from bench.features import run as features
from bench.features.cases import WrongResultError
from bench.features.costs import Cost
from bench.features.groups import CASES, GROUPS, embedded
from bench.features.inputs import Inputs, draw
from bench.features.report import Sample, result_of
from bench.features.servers import Server


def sample(case, system, scale, cpu_s, *, count=None, round=0):
    return Sample(case, system, scale, round, Cost(count or 100 * scale, "rows", cpu_s / 4, cpu_s * 3 / 4, cpu_s))


def rows_of(samples, table=0):
    return result_of(samples, Inputs(), [], []).tables[table].rows


@pytest.mark.parametrize("group", GROUPS)
def test_every_case_has_a_peer_and_no_peer_has_other_cases(group):
    ours, *peers = GROUPS[group].values()
    assert {name for peer in peers for name in peer.names()} == set(ours.names())


def test_a_seed_draws_the_same_inputs_for_every_system_and_others_than_the_usual_ones():
    assert draw(0) == Inputs()
    assert draw(7).orders(50) == Inputs(**asdict(draw(7))).orders(50) != draw(8).orders(50)
    for field in asdict(Inputs()):
        assert len({getattr(draw(seed), field) for seed in range(1, 20)}) > 1


@pytest.mark.parametrize("seed", range(4))
def test_keys_and_notes_are_unique(seed):
    orders = draw(seed).orders(500)
    assert len({order.id for order in orders}) == len({order.note for order in orders}) == 500


def test_worst_ratios_come_first_and_growth_beyond_the_work_is_marked():
    cpu_s = {"linear": (0.4, 4), "quadratic": (0.1, 10), "with a start": (2, 3)}
    samples = [sample(case, "peer", scale, 0.1 * scale) for case in cpu_s for scale in (1, 10)]
    for case, (small_s, large_s) in cpu_s.items():
        samples += [sample(case, "flotta", 1, small_s), sample(case, "flotta", 10, large_s)]
    assert [row[:5] for row in rows_of(samples)] == [
        ["with a start", "peer", "20", "3.0", "0.15"],
        ["quadratic", "peer", "1.0", "10", "10 GROWS"],
        ["linear", "peer", "4.0", "4.0", "1.0"],
    ]
    assert rows_of(samples)[2][5:] == ["1,000 rows", "1,000 + 3,000", "4,000", "250 + 750", "1,000"]
    assert rows_of(samples, 1) == [["1×", "4.0", "1", "1", "0", "1"], ["10×", "4.0", "0", "2", "1", "0"]]


def test_the_same_work_on_more_data_is_marked_if_it_costs_more():
    samples = [sample("take", system, scale, scale, count=50) for system in ("flotta", "peer") for scale in (1, 10)]
    assert rows_of(samples)[0][4] == "10 GROWS"


def test_rows_have_medians_and_only_the_scales_that_both_systems_completed():
    samples = [sample("get", "flotta", 1, cpu_s, round=number) for number, cpu_s in enumerate((9, 2, 1))]
    samples += [sample("get", "peer", 1, 1), sample("get", "peer", 10, 10), sample("get", "other", 1, 4)]
    assert [row[:5] for row in rows_of(samples)] == [["get", "peer", "2.0", "–", "–"]]
    assert [row[:3] for row in rows_of(samples, 2)] == [["get", "other", "0.50"]]


def test_options_select_the_part_and_make_the_run_no_record():
    given = suite.arguments(["--cases", "celery,rows.scan", "--scales", "10,1", "--seed", "3"])
    assert (given.parts, given.quick, given.scales) == ("features", True, [1, 10])
    assert given.cases == ["rows.scan", "celery.result", "celery.chord"]
    whole = suite.arguments(["--parts", "features"])
    assert (whole.quick, whole.cases, whole.feature_rounds, whole.rounds) == (False, CASES, 1, 5)
    assert suite.arguments(["--parts", "features", "--rounds", "5"]).feature_rounds == 5


def test_the_documented_commands_select_the_part():
    commands = re.findall(r"^\.venv/bin/python -m bench run ([^#\n]+)", (ROOT / "bench/features.md").read_text(), re.M)
    words = [command.replace("../old", str(ROOT)).split() for command in commands]
    assert [suite.arguments(command).parts for command in words] == ["features"] * 5


@pytest.mark.parametrize(
    ("option", "hint"),
    [("--cases=rows.scna", "rows.scan"), ("--cases=", "embedded"), ("--scales=0", "1,10"), ("--scales=1,x", "1,10")],
)
def test_bad_options_are_refused(option, hint, capsys):
    with pytest.raises(SystemExit, match="2"):
        suite.arguments([option])
    assert hint in capsys.readouterr().err.splitlines()[-1]


@pytest.mark.parametrize("name", embedded.OnSqlite.names())
def test_a_store_that_loses_writes_fails_its_cases(name, tmp_path):
    class Lossy(embedded.OnSqlite):
        def put_many(self, rows):
            super().put_many(rows[1:])

        def add_one_to_each(self, keys):
            super().add_one_to_each(keys[1:])

    cases = Lossy(Inputs(size_factor=0.01), Server(), tmp_path, 0)
    with cases.resources, pytest.raises(WrongResultError):
        cases.measure(name)


def test_a_failed_case_or_group_fails_the_run_and_keeps_the_other_rows(tmp_path, monkeypatch):
    class Program:
        def ask(self, method, name):
            return {"error": "wrong rows"} if name == "scan" else asdict(Cost(1, "run", 1, 1, 1))

    def programs(self, systems, folder):
        if self.group == "files":
            raise SystemExit("error: no server")
        return contextlib.nullcontext(dict.fromkeys(systems, Program()))

    monkeypatch.setattr(features.GroupRun, "_programs", programs)
    result = features.run(suite.arguments(["--cases=files,rows.scan,rows.rewrite", "--scales=1"]), tmp_path)
    assert [row[0] for row in result.tables[0].rows] == ["rows.rewrite"]
    assert result.errors == [
        "group files failed at scale 1: error: no server",
        "rows.scan failed on flotta at scale 1: wrong rows",
        "rows.scan failed on PostgreSQL at scale 1: wrong rows",
    ]
