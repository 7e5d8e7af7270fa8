"""Each alarm of deploy/prometheus/flotta.yml fires when it should, and none fires during a rolling upgrade.

`promtool` evaluates the rules on made-up metrics, scraped every 15 s.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest
import yaml

ROOT: Final = Path(__file__).resolve().parents[3]
RULES: Final = ROOT / "deploy" / "prometheus" / "flotta.yml"
ALARMS: Final[dict[str, Any]] = {
    rule["alert"]: rule for group in yaml.safe_load(RULES.read_text("utf-8"))["groups"] for rule in group["rules"]
}
N1: Final = {"instance": "n1"}


class Fires(NamedTuple):
    """An alarm, and steady metrics with which it fires: `VALUE`, or `START+STEP` for a counter."""

    alarm: str
    series: Mapping[str, str]
    summary: str
    labels: Mapping[str, str] = {}


SLOW_CALLS = 'flotta_rpc_call_seconds_bucket{method="/kvdb.gateway.KvGateway/Get",instance="g1",le="%s"}'
FIRES: Final = (
    Fires(
        "FlottaNoCoordinatorLeads",
        {'flotta_coordinator_is_leader{instance="c1"}': "0", 'flotta_coordinator_is_leader{instance="c2"}': "0"},
        "No coordinator leads, so nothing is repaired, and gateways cannot start.",
    ),
    Fires(
        "FlottaNoCoordinatorLeads",
        {'up{job="flotta",instance="c1"}': "0"},
        "No coordinator leads, so nothing is repaired, and gateways cannot start.",
    ),
    Fires(
        "FlottaShardsWithoutLeader",
        {'flotta_coordinator_shards_without_leader{instance="c1"}': "3"},
        "3 shards have no leader: their keys cannot be written.",
    ),
    Fires(
        "FlottaRequestsFail",
        {
            'flotta_gateway_requests_total{operation="get",code="OK"}': "0+1000",
            'flotta_gateway_requests_total{operation="put",code="TIMEOUT"}': "0+8",
            'flotta_gateway_requests_total{operation="put",code="UNAVAILABLE"}': "0+8",
        },
        "More than 1 % of all requests fail.",
    ),
    Fires(
        "FlottaDiskHangs",
        {'flotta_log_sync_under_way_seconds{instance="n1"}': "12"},
        "The disk of n1 has not finished a write for 12s.",
        N1,
    ),
    Fires(
        "FlottaDiskNearlyFull",
        {'flotta_storage_disk_free_bytes{instance="n1"}': "4", 'flotta_storage_disk_bytes{instance="n1"}': "100"},
        "The disk of n1 has 4% left. Soon puts are refused.",
        N1,
    ),
    Fires(
        "FlottaDiskFills",
        {
            'flotta_coordinator_disk_free_bytes{instance="n1"}': "14",
            'flotta_coordinator_disk_bytes{instance="n1"}': "100",
        },
        "The disk of n1 has 14% left.",
        N1,
    ),
    Fires(
        "FlottaProcessDown",
        {'up{job="flotta-storage",instance="n1"}': "0", 'up{job="other",instance="n2"}': "0"},
        "The process at n1 does not answer.",
        N1 | {"job": "flotta-storage"},
    ),
    Fires(
        "FlottaProcessNotReady", {'flotta_ready{instance="n1"}': "0"}, "The process at n1 runs, but is not ready.", N1
    ),
    Fires(
        "FlottaNodeDead",
        {'flotta_coordinator_nodes{status="DEAD"}': "2", 'flotta_coordinator_nodes{status="ALIVE"}': "3"},
        "The coordinators do not hear from 2 storage nodes.",
    ),
    Fires(
        "FlottaShardsLackReplicas",
        {"flotta_coordinator_shards_lacking_replicas": "7"},
        "7 shards have too few replicas: the loss of another node may stop writes.",
    ),
    Fires(
        "FlottaProblem",
        {
            'flotta_coordinator_problems{kind="drain-stuck",instance="c1"}': "1",
            'flotta_coordinator_problems{kind="drain-stuck",instance="c2"}': "1",
            'flotta_coordinator_problems{kind="node-away",instance="c1"}': "1",  # has an alarm of its own
        },
        "The cluster has a problem: drain-stuck.",
        {"kind": "drain-stuck"},
    ),
    Fires(
        "FlottaCertificateEnds",
        {'flotta_coordinator_problems{kind="certificate-ends"}': "1"},
        "A certificate ends soon. Other processes refuse connections from then on.",
    ),
    Fires(
        "FlottaRequestsSlow",
        {SLOW_CALLS % "0.1": "0+98", SLOW_CALLS % "0.25": "0+100", SLOW_CALLS % "+Inf": "0+100"},
        "One in a hundred calls of /kvdb.gateway.KvGateway/Get takes over 175ms.",
        {"method": "/kvdb.gateway.KvGateway/Get"},
    ),
    Fires(
        "FlottaRequestsLimited",
        {
            'flotta_gateway_requests_total{code="OK"}': "0+98",
            'flotta_gateway_requests_total{code="RATE_LIMITED"}': "0+2",
        },
        "More than 1 % of all requests are refused because of a limit.",
    ),
    Fires(
        "FlottaLimitReached",
        {'flotta_rpc_refused_total{bound="connections",instance="n1"}': "0+1"},
        "The port of n1 has reached a limit, and refuses more: connections.",
        N1 | {"bound": "connections"},
    ),
    Fires(
        "FlottaDiskSlow",
        {
            'flotta_log_sync_seconds_bucket{instance="n1",le="0.01"}': "0+90",
            'flotta_log_sync_seconds_bucket{instance="n1",le="0.1"}': "0+100",
            'flotta_log_sync_seconds_bucket{instance="n1",le="+Inf"}': "0+100",
        },
        "The disk of n1 is slow, and writes wait for it.",
        N1,
    ),
    Fires(
        "FlottaReplicaBehind",
        {'flotta_storage_apply_lag_entries{instance="n1"}': "2500"},
        "A replica on n1 is 2500 changes behind.",
        N1,
    ),
    Fires(
        "FlottaDamageFound",
        {'flotta_storage_damage_found_total{instance="n1"}': "0+1"},
        "The disk of n1 returned damaged rows.",
        N1,
    ),
    Fires(
        "FlottaClockWrong",
        {'flotta_storage_clock_out_of_bounds{instance="n1"}': "1"},
        "The clock of n1 differs from most others.",
        N1,
    ),
    Fires(
        "FlottaGatewayCutOff",
        {'flotta_gateway_map_watch_up{instance="g1"}': "0"},
        "The gateway at g1 does not reach the coordinators.",
        {"instance": "g1"},
    ),
    Fires(
        "FlottaMirrorStopped",
        {'flotta_gateway_mirror_stopped{table="orders",instance="g1"}': "1"},
        "The table orders no longer follows its source in the other cluster.",
        {"table": "orders"},
    ),
    Fires(
        "FlottaMirrorBehind",
        {'flotta_gateway_mirror_lag_seconds{table="orders",instance="g1"}': "600"},
        "The mirror orders is 10m 0s behind its source.",
        {"table": "orders"},
    ),
    Fires(
        "FlottaBackupOld",
        {"flotta_admin_backup_last_success_timestamp_seconds": "-180000"},  # the test's time begins at 0
        "The newest complete backup is 2d 2h 16m 0s old.",
    ),
    Fires(
        "FlottaArchiveBehind",
        {"flotta_admin_archive_lag_seconds": "90"},
        "The archive lacks the changes of the last 1m 30s.",
    ),
)
HOUR: Final = 240  # scrapes


def promtool(*arguments: str | Path) -> None:
    done = subprocess.run(["promtool", *arguments], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def evaluate(folder: Path, every: str, tests: Sequence[Mapping[str, Any]]) -> None:
    """`every`: how often Prometheus looks at the rules."""
    file = folder / "alarms.yml"
    file.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "evaluation_interval": every, "tests": list(tests)}))
    promtool("test", "rules", file)


@pytest.mark.system
def test_every_alarm_says_how_urgent_it_is_and_what_to_do() -> None:
    promtool("check", "rules", RULES)
    for name, rule in ALARMS.items():
        assert rule["labels"]["severity"] in ("critical", "warning"), name
        assert set(rule["annotations"]) == {"summary", "description"}, name


def test_the_helm_chart_has_the_same_alarms() -> None:
    copy = ROOT / "deploy" / "helm" / "flotta" / "alerts.yml"
    assert copy.read_text("utf-8") == RULES.read_text("utf-8"), "run `make docs`"


def test_the_named_commands_and_pages_exist() -> None:
    text = " ".join(rule["annotations"]["description"] for rule in ALARMS.values())
    commands = set(re.findall(r"`flotta ([a-z-]+)", text))
    reference = (ROOT / "docs" / "command-reference.md").read_text("utf-8")
    assert (
        {"status", "drain"}
        <= commands
        == {one for one in commands if re.search(rf"^## flotta {one}\b", reference, re.M)}
    )
    headings = re.findall(r'"([^"]+)" in (docs/[a-z-]+\.md)', text)
    assert len(headings) == 3
    for heading, page in headings:
        assert f"# {heading}\n" in (ROOT / page).read_text("utf-8")
    assert all((ROOT / page).is_file() for page in re.findall(r"docs/[a-z-]+\.md", text))


@pytest.mark.system
def test_every_alarm_fires(tmp_path: Path) -> None:
    assert {one.alarm for one in FIRES} == set(ALARMS)
    tests = []
    for one in FIRES:
        rule = ALARMS[one.alarm]
        alert = {
            "exp_labels": {**one.labels, **rule["labels"]},
            "exp_annotations": rule["annotations"] | {"summary": one.summary},
        }
        series = [
            {"series": name, "values": f"{value}x{HOUR}" if "+" in value else f"{value}+0x{HOUR}"}
            for name, value in one.series.items()
        ]
        # Rates are known from the second evaluation on.
        at = f"{int(rule.get('for', '0m').removesuffix('m')) + 1}m"
        expected = [{"eval_time": at, "alertname": one.alarm, "exp_alerts": [alert]}]
        tests.append({"name": one.alarm, "interval": "15s", "input_series": series, "alert_rule_test": expected})
    evaluate(tmp_path, "1m", tests)


def upgrade() -> dict[str, Callable[[int], float | None]]:
    """The metrics of three machines by scrape. Each machine is away for two minutes, one after another, and catches up
    for two more. None: no sample."""
    begins = (40, 60, 80)

    def phase(scrape: int, machine: int) -> int:
        """Scrapes since the machine went away; negative before, and great afterwards."""
        return scrape - begins[machine]

    def latest(scrape: int) -> int:
        return min((scrape - begin for begin in begins if scrape >= begin), default=HOUR)

    series: dict[str, Callable[[int], float | None]] = {}

    def of_machine(name: str, machine: int, catching_up: float, normal: float, away: float | None = None) -> None:
        def value(scrape: int) -> float | None:
            since = phase(scrape, machine)
            return away if 0 <= since < 8 else catching_up if 8 <= since < 16 else normal

        series[name] = value

    def of_cluster(name: str, scrapes: range, value: float, normal: float = 0) -> None:
        """A metric of the leading coordinator, which is another one after each restart."""
        series[name] = lambda scrape: None if latest(scrape) < 2 else value if latest(scrape) in scrapes else normal

    def burst(name: str, each: float, more: float) -> None:
        """A counter that grows by `each` in every scrape, and once by `more` when a machine goes away."""
        series[name] = lambda scrape: each * scrape + more * sum(scrape > begin for begin in begins)

    for machine in range(3):
        labels = f'{{instance="m{machine}"}}'
        of_machine(f'up{{job="flotta",instance="m{machine}"}}', machine, 1, 1, away=0)
        of_machine("flotta_ready" + labels, machine, 0, 1)
        of_machine("flotta_storage_apply_lag_entries" + labels, machine, 50_000, 3)
        of_machine("flotta_storage_clock_out_of_bounds" + labels, machine, 1, 0)
        of_machine("flotta_gateway_map_watch_up" + labels, machine, 0, 1)
        of_machine("flotta_log_sync_under_way_seconds" + labels, machine, 2, 0)
        of_machine("flotta_storage_damage_found_total" + labels, machine, 0, 0)
        of_machine("flotta_storage_disk_free_bytes" + labels, machine, 40, 50)
        of_machine("flotta_storage_disk_bytes" + labels, machine, 100, 100)
        burst(f'flotta_rpc_refused_total{{bound="connections",instance="m{machine}"}}', 0, 20)
        burst(f'flotta_log_sync_seconds_bucket{{le="0.01",instance="m{machine}"}}', 100, 0)
        for bound in ("0.25", "+Inf"):
            burst(f'flotta_log_sync_seconds_bucket{{le="{bound}",instance="m{machine}"}}', 100, 50)
    of_cluster("flotta_coordinator_is_leader", range(0), 0, normal=1)
    of_cluster("flotta_coordinator_shards_without_leader", range(2, 5), 4)
    of_cluster("flotta_coordinator_shards_lacking_replicas", range(2, 9), 12)
    of_cluster('flotta_coordinator_nodes{status="DEAD"}', range(2, 9), 1)
    of_cluster('flotta_coordinator_problems{kind="catching-up"}', range(8, 16), 1)
    of_cluster('flotta_gateway_mirror_stopped{table="orders"}', range(2, 4), 1)
    of_cluster('flotta_gateway_mirror_lag_seconds{table="orders"}', range(2, 6), 400)
    of_cluster("flotta_admin_archive_lag_seconds", range(2, 6), 90)
    of_cluster("flotta_admin_backup_last_success_timestamp_seconds", range(0), 0)
    burst('flotta_gateway_requests_total{code="OK"}', 1_000, 0)
    burst('flotta_gateway_requests_total{code="UNAVAILABLE"}', 0, 300)
    burst('flotta_gateway_requests_total{code="RATE_LIMITED"}', 0, 300)
    return series


@pytest.mark.system
def test_a_rolling_upgrade_fires_no_alarm(tmp_path: Path) -> None:
    series = [
        {"series": name, "values": " ".join("stale" if (one := value(n)) is None else f"{one:g}" for n in range(HOUR))}
        for name, value in upgrade().items()
    ]
    # These conditions were true for a while, so that only their time kept the alarms quiet.
    pending = set(ALARMS) - {
        "FlottaBackupOld",
        "FlottaCertificateEnds",
        "FlottaDamageFound",
        "FlottaDiskFills",
        "FlottaDiskHangs",
        "FlottaDiskNearlyFull",
        "FlottaRequestsSlow",
    }
    tests = [
        {
            "expr": f'group by (alertname) (count_over_time(ALERTS{{alertstate="{state}"}}[1h]))',
            "eval_time": "59m",
            "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in sorted(names)],
        }
        for state, names in (("firing", set[str]()), ("pending", pending))
    ]
    evaluate(tmp_path, "15s", [{"interval": "15s", "input_series": series, "promql_expr_test": tests}])


@pytest.mark.system
def test_a_broken_rule_is_found(tmp_path: Path) -> None:
    broken = tmp_path / "broken.yml"
    broken.write_text(RULES.read_text("utf-8").replace("max by (kind) (", "max by (kind) ((", 1))
    with pytest.raises(AssertionError, match="could not parse expression"):
        promtool("check", "rules", broken)
