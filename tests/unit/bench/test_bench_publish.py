"""From the results of the parts to the last table of `make bench`, the Performance page and the README."""

import subprocess
from dataclasses import replace

import pytest

from bench import ROOT, suite
from bench.clients import sharded
from bench.clients.everyday import ROWS
from bench.cluster import failover, scale_out
from bench.conduit import run as conduit
from bench.features import report as features
from bench.features.costs import Cost
from bench.features.inputs import Inputs
from bench.features.report import Sample
from bench.harness.stats import Measure
from bench.postgres import metering
from bench.postgres import run as postgres
from bench.queues import run as queues
from bench.queues import workers
from bench.queues.workloads import Round
from bench.reporting import provenance
from bench.reporting.blocks import NOT_PUBLISHED, of_page
from bench.reporting.comparisons import milliseconds, rounded, two_digits
from bench.reporting.goals import GOALS
from bench.reporting.headline import headline_table
from bench.reporting.publish import MARKED, PAGES, publish
from bench.reporting.records import Result, Run, Table, load_all
from bench.throughput import kvdb, request_costs

STAMP = {"when": "2026-01-02T03:04:05", "machine": {"cores": 2, "model": "m"}, "run": Run("03:00", "abc")}


def measure(system, cell, rate, servers_us):
    return Measure(system, cell.name, 0, 100, 0, rate, 0.94, 12.5, 20, {"node-1": servers_us, "program": 999}, 0, 0, 0)


def versus_etcd(part, cells):
    """Flotta has twice etcd's rate, for 0.7 times its CPU time."""
    measures = [measure("flotta", cell, 2468.0, 70.0) for cell in cells]
    measures += [measure("etcd", cell, 1234.0, 100.0) for cell in cells]
    return Result(part, [Table(part, ["workload"], [])], {}, measures, **STAMP)


def with_mongodb(results):
    """It has half of etcd's rate."""
    measures = [*results["everyday"].measures, *(measure("mongodb", row.cell, 617.0, 900.0) for row in ROWS)]
    return results | {"everyday": replace(results["everyday"], measures=measures)}


def scaled(size, options):
    before = scale_out.Counts(0, 0, 0, 0, 0, 0)
    return [900.0 + 200 * size], before, scale_out.Counts(10, 10_000, 30_000, 1_000, size, 1)


@pytest.fixture
def results(monkeypatch):
    monkeypatch.setattr(scale_out, "measure", scaled)
    writes = [
        measure(system, request_costs.cell_of(operation, shape), 1000.0, 60.0 if operation == "delete" else 50.0)
        for _, _, system, operation, shape in request_costs.WRITES
    ]
    kills = Table("", failover.HEADER, [["slowest", "10", "0.81", "0.89", "0.94", "0.95"]])
    programs = [measure(str(shards), sharded.SCAN, 500.0, 90.0 + 10 * shards) for shards in sharded.SHARDS]
    for cell in sharded.TASKS.values():
        programs += [measure("flotta", cell, 1100.0, 1), measure("redis", cell, 1000.0, 1)]
    jobs = {ours: [Round(1500, 2.5, 400, 200)] for ours, _, _ in queues.RATIOS.values()}
    jobs |= {base: [Round(5000, 2, 100, 50)] for _, base, _ in queues.RATIOS.values()}
    shop = [measure("flotta", row.cell, 400.0 + 50 * row.cell.concurrency, 300.0) for row in postgres.ROWS]
    shop += [measure("postgres", row.cell, 1500.0, 100.0) for row in postgres.ROWS]
    blog = [measure("flotta", cell, 40.0 * number, 900.0) for number, cell in enumerate(conduit.CELLS.values(), 1)]
    blog += [measure("postgres", cell, 2000.0, 300.0) for cell in conduit.CELLS.values()]
    ledger = [measure("flotta", row.cell, 300.0, 900.0) for row in metering.ROWS]
    ledger += [measure("postgres", row.cell, 600.0, 300.0) for row in metering.ROWS]
    scans = [
        Sample("rows.scan", system, 1, 0, Cost(100, "rows", client_s, 0, 1))
        for system, client_s in (("flotta", 0.3), ("PostgreSQL", 0.1))
    ]
    parts = [
        replace(features.result_of(scans, Inputs(), [], []), **STAMP),
        replace(metering.result_of(ledger), **STAMP),
        replace(conduit.result_of(blog), peers=["PostgreSQL 15.1", "FastAPI 1.0"], **STAMP),
        replace(postgres.result_of(shop), peers=["PostgreSQL 15.1"], **STAMP),
        replace(queues.result_of(jobs, 1, 1000, 900), **STAMP),
        replace(sharded.result_of(programs), **STAMP),
        versus_etcd("everyday", [row.cell for row in ROWS]),
        versus_etcd("gets", kvdb.GETS),
        versus_etcd("sizes", [*kvdb.SMALL, *kvdb.LARGE]),
        Result("requests", [request_costs.cost_table(request_costs.WRITES, writes)], {}, writes, **STAMP),
        replace(scale_out.compare(scale_out.make_parser().parse_args([])), **STAMP),
        Result("failover", [kills], {}, **STAMP),
        Result("cross-shard", [Table("Across shards", ["", "median"], [["latency", "1.70"]])], {}, **STAMP),
        Result("worker", [Table("Workers", ["", "jobs a second"], [["Procrastinate", "500"]])], {}, **STAMP),
    ]
    return {result.part: result for result in parts}


@pytest.fixture
def root(tmp_path):
    """A copy of the pages, with empty blocks."""
    for folder in ("docs", "docs/reference", "bench"):
        (tmp_path / folder).mkdir()
    for page in PAGES:
        (tmp_path / page).write_text(MARKED.sub(r"\1EMPTY\3", (ROOT / page).read_text()))
    return tmp_path


def pages(root):
    return "".join((root / page).read_text() for page in PAGES)


def test_a_goal_needs_both_its_rate_and_its_cpu_time(results):
    verdicts = {row[0]: row[-1] for row in headline_table(results).rows}
    assert len(verdicts) == 16
    assert verdicts["put, 1"] == verdicts["KvDB's get by ghz, 8 shards, 200"] == "met"
    assert verdicts["read two keys and write both, 32"] == verdicts[scale_out.NINE_BY_THREE] == "NOT MET"
    assert {row[-1] for row in headline_table({}).rows} == {"not measured"}


def test_scans_and_tasks_are_judged_by_their_goals(results):
    facts = results["sharded"].facts
    verdicts = [goal.verdict(facts[goal.fact].middle) for goal in GOALS if goal.fact in facts]
    assert verdicts == ["aim met", "NOT MET", "met", "NOT MET"]


def test_a_brief_run_is_a_record_unless_it_has_other_settings():
    brief, other = suite.arguments(["--brief"]), suite.arguments(["--brief", "--seconds", "2"])
    assert (brief.quick, brief.rounds, brief.seconds, other.quick, other.seconds) == (False, 5, 1, True, 2)


def test_publishing_fills_every_block_and_draws_the_chart(results, root):
    publish(results, root)
    text = pages(root)
    assert "EMPTY" not in text
    for expected in (
        "Measured on 2026-01-02, on 2 cores (m).",
        "| scan of 100 rows, 8 | 2,468 | 1,234 | 2.0 (2.0–2.0) |",
        "| scan of 100 rows, 8 | 0.9 / 13 | 0.9 / 13 | 70 | 100 |",
        "| 10 | 0.81 | 0.95 |",
        "| Procrastinate | 500 |",
        "| 50 to 100 events of one customer, 16 | 300 | 600 | 0.50 (0.50–0.50) |",
    ):
        assert expected in text
    assert (root / "bench" / "performance.svg").read_text().count(">2.47k<") == len(ROWS)
    publish(results, root)
    assert pages(root) == text


def test_the_page_needs_only_its_own_parts_and_names_its_run_once(results, root):
    given = suite.arguments(["--page"])
    assert not given.quick
    publish({part: results[part] for part in given.parts.split(",")}, root)
    page, *others = ((root / name).read_text() for name in PAGES)
    assert "EMPTY" not in "".join([page, *others])
    for expected in ("One run of commit `abc`", "2026-01-02", "PostgreSQL 15.1", "FastAPI 1.0"):
        assert page.count(expected) == 1


@pytest.mark.parametrize(
    ("run", "origin"),
    [
        (Run("04:00", "abc"), "commit `abc`"),
        (Run("04:00", "def"), "commit `def`"),
        (Run("03:00", "abc", "def"), "a checkout that changed from `abc` to `def`"),
        (Run(), "an unknown commit"),
    ],
)
def test_a_part_from_another_run_or_commit_is_named(results, run, origin):
    results["queue"] = replace(results["queue"], run=run)
    text = of_page(results)["run"]
    assert "One run" not in text
    assert f"from commit `abc`; `queue` from {origin}." in text


@pytest.mark.system
def test_a_run_records_changes_of_the_code_but_not_of_pages(tmp_path, monkeypatch):
    def git(*words):
        command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "commit.gpgsign=false", *words]
        return subprocess.check_output(command, cwd=tmp_path, text=True)

    steps = {
        "conduit": lambda: (tmp_path / "README.md").write_text("edited"),
        "queue": lambda: (tmp_path / "code.py").write_text("edited"),
        "worker": lambda: git("commit", "-am", "second"),
    }

    def run_part(part, given):
        steps[part]()
        return Result(part, [], {})

    (tmp_path / "README.md").touch()
    (tmp_path / "code.py").touch()
    git("init")
    git("add", ".")
    git("commit", "-m", "first")
    monkeypatch.setattr(provenance, "ROOT", tmp_path)
    monkeypatch.setattr(suite, "run_part", run_part)
    suite.main(["--parts", ",".join(steps), "--results", str(tmp_path)])
    second, first = git("log", "--format=%h", "--abbrev=9").split()
    runs = [result.run for result in load_all(tmp_path).values()]
    assert [(run.commit, run.changed_to) for run in runs] == [(first, ""), (first, f"{first}-dirty"), (first, second)]


def test_each_table_has_the_rates_of_its_own_part(results):
    blocks = of_page(results)
    assert "| put, 32 | 2,468 | 1,234 | 2.0 (2.0–2.0) |" in blocks["everyday"]
    assert "| put, 32 | 2,000 | 1,500 | 1.3 (1.3–1.3) |" in blocks["postgres"]


def test_the_readme_has_one_rate_for_each_call_and_a_ratio_for_each_peer(results):
    lines = of_page(with_mongodb(results))["readme"].splitlines()
    assert lines[0] == "| operation, callers | Flotta, per second | ÷ etcd | ÷ MongoDB | ÷ PostgreSQL |"
    assert [line for line in lines if line.startswith("| put, 32")] == [
        "| put, 32 | 2,468 | 2.0 (2.0–2.0) | 4.0 (4.0–4.0) | 1.3 (1.3–1.3) |"
    ]
    assert "| put, take and acknowledge a job, 32 | 2,000 | – | – | 1.3 (1.3–1.3) |" in lines
    assert "After `kill -9` of a storage node, writes resume in 0.81 s (median)." in lines


def test_mongodb_is_published_only_if_it_was_measured(results, root):
    chart = root / "bench" / "performance.svg"
    publish(results, root)
    assert "MongoDB" not in "".join(of_page(results).values()) + chart.read_text()
    publish(with_mongodb(results), root)
    assert "| get, 1 | 2,468 | 1,234 | 2.0 (2.0–2.0) | 617 | 4.0 (4.0–4.0) |" in pages(root)
    assert "| get, 1 | 0.9 / 13 | 0.9 / 13 | 0.9 / 13 | 70 | 100 | 900 |" in pages(root)
    assert "MongoDB" in chart.read_text()


def test_features_are_published_only_if_they_were_measured(results, root):
    publish(results, root)
    assert "| rows.scan | PostgreSQL | 3.0 |" in (root / "bench/features.md").read_text()
    assert "| 1× | 3.0 | 0 | 1 | 0 | 0 |" in (root / PAGES[0]).read_text()
    with pytest.raises(SystemExit, match="PARTS=features"):
        publish(results | {"features": Result("features", [], {}, errors=["part features failed"])}, root)
    del results["features"]
    publish(results, root)
    assert "rows.scan" not in pages(root)
    assert pages(root).count(NOT_PUBLISHED) == 2


def test_the_hardware_line_names_memory_and_disk(results):
    machine = {"cores": 2, "model": "m", "memory_gib": 8, "disk": "xfs on d", "fsync_ms": 0.42}
    blocks = of_page({part: replace(result, machine=machine) for part, result in results.items()})
    for name in ("run", "readme"):
        assert "on 2 cores (m), 8 GiB of memory, and xfs on d (fsync: 0.4 ms)." in blocks[name]


def test_each_row_of_the_queue_is_published_once(results, root):
    publish(results, root)
    assert [pages(root).count(f"| {label} |") for label in [*queues.RATIOS, queues.IDLE]] == [1] * 7
    assert "The long queue has 1,000 jobs. The run had time to finish only 900 of them." in pages(root)


def test_a_ratio_divides_the_rates_beside_it_and_has_the_range_of_the_rounds(results):
    """The median of these rounds' ratios is 0.75, which the median rates would not explain."""
    rates = {"flotta": (100, 200, 600), "etcd": (400, 100, 800)}
    measures = [
        replace(template, round=number, rate=rate)
        for template in results["everyday"].measures
        for number, rate in enumerate(rates[template.system])
    ]
    ours = [Round(rate, 1, 1, 1) for rate in rates["flotta"]]
    theirs = [Round(rate, 1, 1, 1) for rate in rates["etcd"]]
    jobs = {name: ours for name, _, _ in queues.RATIOS.values()}
    jobs |= {name: theirs for _, name, _ in queues.RATIOS.values()}
    settings = workers.Settings(1, 8)
    results["everyday"] = replace(results["everyday"], measures=measures)
    results["queue"] = replace(queues.result_of(jobs, 0, 1, 1), **STAMP)
    results["worker"] = replace(workers.result_of(settings, settings, [*zip(ours, theirs, strict=True)]), **STAMP)
    blocks = of_page(results)
    assert "| get, 1 | 200 | 400 | 0.50 (0.25–2.0) |" in blocks["everyday"]
    assert f"| {queues.CELERY} | 200/s | 400/s | 0.50 (0.25–2.0) |" in blocks["queue-summary"]
    assert "| 200 | 0.50 (0.25–2.0) | 1 | 1 |\n| Procrastinate | 1 × 8 | 400 |" in blocks["worker"]


def test_conduit_is_published_with_its_write_and_its_security(results, root):
    publish(results, root)
    page = (root / PAGES[0]).read_text()
    assert "| add a favorite, 32 | 320 | 2,000 | 0.16 (0.16–0.16) |" in page
    assert "Both databases require TLS" in page


@pytest.mark.parametrize("systems", [{"postgres"}, {"flotta", "postgres"}])
def test_a_record_that_lacks_rounds_is_not_published(results, root, systems):
    kept = [row for row in results["conduit"].measures if "favorite" not in row.cell or row.system not in systems]
    results["conduit"] = replace(results["conduit"], measures=kept)
    with pytest.raises(SystemExit, match="part conduit lacks rounds of `favorite c=1`"):
        publish(results, root)


def test_different_responses_fail_the_conduit_part():
    with pytest.raises(SystemExit, match="responses to GET /b differ"):
        conduit.require_equal({"GET /a": "1", "GET /b": "2"}, {"GET /a": "1", "GET /b": "3"})


def test_the_queue_is_judged(results):
    facts = results["queue"].facts
    verdicts = [goal.verdict(facts[goal.fact].middle) for goal in GOALS if goal.fact in facts]
    assert verdicts == ["met", "NOT MET", "aim met", "met", "met", "NOT MET"]


def test_further_parts_report_their_tables(results):
    assert "| 9 | 2,700 | 2,700 to 2,700 | 1.80 | 30.0 | 900 | 100% |" in results["scale-out"].tables[0].markdown()
    scans, redis = (table.markdown() for table in results["sharded"].tables)
    assert "| 64 | 500 | 730 | 7.30 |" in scans
    assert "| put, 50 | 1,100 | 1.10 | 999 | 999 |" in redis


def test_losses_to_postgresql_are_judged(results):
    facts = results["postgres"].facts
    verdicts = {goal.what: goal.verdict(facts[goal.fact].middle) for goal in GOALS if goal.fact in facts}
    assert len(verdicts) == 14
    assert verdicts["put, 1: rate ÷ PostgreSQL's"] == "NOT MET"
    assert verdicts["index page of 20, 32: rate ÷ PostgreSQL's"] == "aim met"


def test_errors_of_a_run_are_published(results, root):
    results["queue"] = replace(results["queue"], errors=["3 of 9 calls failed"])
    publish(results, root)
    assert "3 of 9 calls failed" in pages(root)


def test_incomplete_or_mixed_machine_runs_are_not_published(results, root):
    before = pages(root)
    with pytest.raises(SystemExit, match="different machines"):
        publish({**results, "queue": replace(results["queue"], machine={"cores": 4, "model": "m"})}, root)
    del results["failover"]
    with pytest.raises(SystemExit, match="PARTS=queue,failover"):
        publish({**results, "queue": Result("queue", [], {}, errors=["part queue failed"])}, root)
    assert pages(root) == before


def test_scale_out_without_cgroups_is_not_measured(results, root, monkeypatch):
    def refuse():
        raise SystemExit("error: no writable cgroup")

    monkeypatch.setattr(scale_out, "find_quotas", refuse)
    results["scale-out"] = replace(scale_out.run(suite.arguments([]), root), **STAMP)
    assert "Not measured: no writable cgroup." in results["scale-out"].text()
    assert headline_table(results).rows[-1][-1] == "not measured"


@pytest.mark.parametrize("failure", [SystemExit("error: no leader"), OSError("no leader")])
def test_a_failed_part_fails_the_run_but_the_others_are_saved(results, tmp_path, monkeypatch, capsys, failure):
    def fail(given, folder):
        raise failure

    monkeypatch.setattr(suite, "start_run", iter([Run("05:00"), Run("06:00")]).__next__)
    monkeypatch.setattr(suite, "check_commit", lambda run: run)
    monkeypatch.setattr(suite, "peer_versions", lambda part: ["etcd 3.4"])
    monkeypatch.setitem(suite.PARTS, "everyday", fail)
    monkeypatch.setitem(suite.PARTS, "gets", lambda given, folder: results["gets"])
    assert suite.main(["--parts", "everyday,gets", "--results", str(tmp_path)]) == 1
    saved, printed = load_all(tmp_path), capsys.readouterr()
    assert saved["gets"].measures == results["gets"].measures and not saved["everyday"].tables
    assert saved["gets"].run == saved["everyday"].run == Run("05:00")
    assert saved["gets"].peers == ["etcd 3.4"]
    assert "error: part everyday failed" in printed.err
    assert printed.out.count("not measured") == 14


def test_results_are_rounded_consistently():
    assert [rounded(value) for value in (7.4, 104, 999, 3050, 273_469)] == ["7", "100", "1,000", "3,100", "273,500"]
    assert [milliseconds(value) for value in (0.04, 0.94, 9.94, 9.96, 193.6)] == ["< 0.1", "0.9", "9.9", "10", "190"]
    assert [two_digits(value) for value in (0.234, 0.996, 1.549, 9.96, 14.77)] == ["0.23", "1.0", "1.5", "10", "15"]
