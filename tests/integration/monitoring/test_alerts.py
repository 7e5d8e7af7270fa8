"""Each alert of deploy/prometheus/flotta.yml fires when it should, and none fires during a rolling upgrade.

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
BY_NAME: Final[dict[str, Any]] = {
    rule["alert"]: rule for group in yaml.safe_load(RULES.read_text("utf-8"))["groups"] for rule in group["rules"]
}
N1: Final = {"instance": "n1"}


class Fires(NamedTuple):
    """An alert, and metrics with which it fires: `VALUE`, `START+STEP` for a counter, or a list of samples."""

    alert: str
    series: Mapping[str, str]
    summary: str
    labels: Mapping[str, str] = {}


def latency(method: str, low_s: float, high_s: float) -> dict[str, str]:
    """Calls whose 99th percentile is halfway between two bucket bounds."""
    buckets = {low_s: "0+98", high_s: "0+100", "+Inf": "0+100"}
    return {SLOW_CALLS % (method, bound): calls for bound, calls in buckets.items()}


SHOP: Final = {"namespace": "shop", "flotta_cluster": "flotta"}
UP: Final = 'up{job="flotta",instance="n1"}'
SLOW_CALLS: Final = 'flotta_rpc_call_seconds_bucket{method="%s",instance="g1",le="%s"}'
NO_GATEWAY: Final = "No gateway is ready, so clients cannot use the cluster."
NO_LEADER: Final = "The coordinators have no leader, so repairs stop and new gateways cannot serve."
NO_BACKUP: Final = "Some or all tables have no backup."
MAIL: Final = {"table": "jobs", "queue": "mail"}
OF_MAIL: Final = 'flotta_storage_queue_%s{table="jobs",queue="mail",instance="%s"}'
UNITS: Final = {"": 1, "%": 0.01, "ms": 0.001, "s": 1, "min": 60, "days": 86_400}
HEALTHY: Final = {
    UP: "1",
    'flotta_ready{instance="g1"}': "1",
    'flotta_gateway_map_version{instance="g1"}': "7",
    'flotta_gateway_requests_total{code="OK"}': "0+100000",
    'flotta_gateway_mirror_source_up{instance="g1"}': "1",
    'flotta_gateway_mirror_source_up{instance="g2"}': "0",
    'flotta_gateway_mirror_stopped{table="orders"}': "0",
    'flotta_gateway_mirror_left_out{table="promoted"}': "1",
    'flotta_coordinator_mirror_info{table="orders"}': "1",
    OF_MAIL % ("oldest_ready_seconds", "n1"): "900",
    OF_MAIL % ("consumers", "n1"): "1",
    'flotta_storage_queue_oldest_ready_seconds{table="jobs",queue="sms"}': "900",
    'flotta_storage_queue_consumers{table="jobs",queue="sms"}': "1",
    'flotta_storage_queue_progressing{table="jobs",queue="sms"}': "1",
    'flotta_storage_queue_oldest_ready_seconds{table="jobs",queue="paused"}': "7200",
    'flotta_storage_queue_paused{table="jobs",queue="paused"}': "1",
    OF_MAIL % ("paused", "n1"): "0",
    'flotta_storage_queue_jobs{table="jobs",queue="mail",state="ready"}': "5000",
    'flotta_coordinator_is_leader{instance="c1"}': "1",
    'flotta_coordinator_peers{instance="c1"}': "1",
    'flotta_service_info{service="flotta-admin",exported_service="admin"}': "1",
    "flotta_admin_backup_last_success_timestamp_seconds": "0",
}
FIRES: Final = (
    Fires("FlottaClusterUnreachable", {UP: "0"}, "Prometheus cannot reach any process of the cluster."),
    Fires("FlottaClusterUnreachable", {UP: "1 stale"}, "Prometheus cannot reach any process of the cluster."),
    Fires("FlottaNoGatewayReady", {UP: "1", 'flotta_ready{instance="n1"}': "1"}, NO_GATEWAY),
    Fires(
        "FlottaNoGatewayReady",
        {UP: "1", 'flotta_ready{instance="g1"}': "0", 'flotta_gateway_map_version{instance="g1"}': "0"},
        NO_GATEWAY,
    ),
    Fires("FlottaNoCoordinatorLeads", {UP: "1", 'flotta_coordinator_is_leader{instance="c1"}': "0"}, NO_LEADER),
    Fires("FlottaNoCoordinatorLeads", {UP: "0"}, NO_LEADER),
    Fires(
        "FlottaCoordinatorMissing",
        {'flotta_coordinator_peers{instance="c1"}': "3", 'flotta_coordinator_is_leader{instance="c1"}': "0"},
        "Coordinators that are down or not scraped: 2.",
    ),
    Fires(
        "FlottaAdminMissing",
        {UP: "1", 'flotta_service_info{service="gateway"}': "1"},
        "The admin service is down or not scraped.",
    ),
    Fires(
        "FlottaProcessRestarts",
        {'process_start_time_seconds{job="flotta",instance="n1"}': "1 2 3 4 5+0x9"},
        "The process n1 has restarted 4 times recently.",
        N1 | {"job": "flotta"},
    ),
    Fires(
        "FlottaLinkBroken",
        {'flotta_coordinator_problems{kind="link-broken"}': "2"},
        "Groups of hosts whose running processes cannot connect: 2.",
    ),
    Fires(
        "FlottaReplicasDiffer",
        {'flotta_coordinator_problems{kind="replicas-differ"}': "1"},
        "The replicas of a shard differ, or an index does not match its rows.",
    ),
    Fires(
        "FlottaNodeRefusesPuts",
        {'flotta_coordinator_problems{kind="disk-nearly-full"}': "2"},
        "Storage nodes refusing puts for lack of disk space: 2.",
    ),
    Fires(
        "FlottaMirrorOnlyCopy",
        {'flotta_gateway_mirror_only_copy{table="orders",instance="g1"}': "1"},
        "The mirror orders may have the only copy of rows: its source was dropped or may have lost them.",
        {"table": "orders"},
    ),
    Fires(
        "FlottaMirrorStopped",
        {'flotta_coordinator_mirror_info{table="orders"}': "1"},
        "The mirror orders has stopped following its source.",
        {"table": "orders"},
    ),
    Fires(
        "FlottaMirrorSourceUnreachable",
        {'flotta_gateway_mirror_source_up{instance="g1"}': "0"},
        "No gateway can list the tables of `mirror_source`.",
    ),
    Fires("FlottaNoBackup", {'flotta_service_info{service="admin"}': "1"}, NO_BACKUP),
    Fires("FlottaNoBackup", {'flotta_service_info{service="shop-admin",exported_service="admin"}': "1"}, NO_BACKUP),
    Fires(
        "FlottaDamageFound",  # before the first scrape
        {'flotta_storage_damage_found_total{instance="n1"}': "1", 'process_start_time_seconds{instance="n1"}': "0"},
        "The disk of n1 returned corrupt data.",
        N1,
    ),
    *(
        Fires(
            "FlottaRequestsSlow",
            latency(method, 0.1, 0.25),
            f"The 99th percentile latency of {method} is 175ms.",
            {"method": method},
        )
        for method in ("/kvdb.gateway.KvGateway/Get", "/flotta.kv.v2.Kv/Put", "/primatomic.v1.KeyValueService/GetKey")
    ),
    *(
        Fires(
            alert,
            {
                **latency(method, *bucket_s),
                **latency("/flotta.queues.v1.Queues/Take", 1, 5),
                **latency("/flotta.txn.v1.CrossShard/Reserve", 1, 5),
                **latency("/flotta.txn.v1.CrossShard/CommitShared", 0.25, 0.5),
                **latency("/flotta.indexes.v1.IndexQueries/QueryExtended", 0.5, 1),
            },
            f"The 99th percentile latency of {method} is {p99}.",
            {"method": method},
        )
        for alert, method, bucket_s, p99 in (
            ("FlottaTransactionsSlow", "/flotta.txn.v1.Transactions/Commit", (0.5, 1), "750ms"),
            ("FlottaTransactionsSlow", "/flotta.txn.v1.CrossShard/CommitKeyed", (0.5, 1), "750ms"),
            ("FlottaQueriesSlow", "/flotta.indexes.v1.IndexQueries/Query", (1, 5), "3s"),
        )
    ),
    Fires(
        "FlottaShardsWithoutLeader",
        {'flotta_coordinator_shards_without_leader{instance="c1"}': "3"},
        "Shards without a leader: 3. Their keys cannot be written.",
    ),
    Fires(
        "FlottaRequestsFail",
        {
            'flotta_gateway_requests_total{operation="get",code="OK"}': "0+1000",
            'flotta_gateway_requests_total{operation="put",code="TIMEOUT"}': "0+8",
            'flotta_gateway_requests_total{operation="put",code="UNAVAILABLE"}': "0+8",
        },
        "More than 1% of requests fail.",
    ),
    Fires(
        "FlottaDiskHangs",
        {'flotta_log_sync_under_way_seconds{instance="n1"}': "12"},
        "A disk write of n1 has been pending for 12s.",
        N1,
    ),
    Fires(
        "FlottaProcessBlocked",
        {'flotta_coordinator_problems{kind="disk-hangs"}': "1"},
        "A storage node or coordinator is blocked: disk-hangs.",
        {"kind": "disk-hangs"},
    ),
    Fires(
        "FlottaDiskNearlyFull",
        {'flotta_storage_disk_free_bytes{instance="n1"}': "4", 'flotta_storage_disk_bytes{instance="n1"}': "100"},
        "The disk of n1 is nearly full: 4% is free.",
        N1,
    ),
    Fires(
        "FlottaDiskFills",
        {
            'flotta_coordinator_disk_free_bytes{instance="n1"}': "14",
            'flotta_coordinator_disk_bytes{instance="n1"}': "100",
        },
        "The disk of n1 is filling up: 14% is free.",
        N1,
    ),
    Fires(
        "FlottaProcessDown",
        {'up{job="flotta-storage",instance="n1"}': "0", 'up{job="other",instance="n2"}': "0"},
        "The process n1 cannot be scraped.",
        N1 | {"job": "flotta-storage"},
    ),
    Fires(
        "FlottaProcessNotReady", {'flotta_ready{instance="n1"}': "0"}, "The process n1 is running but not ready.", N1
    ),
    Fires(
        "FlottaNodeDead",
        {'flotta_coordinator_nodes{status="DEAD"}': "2", 'flotta_coordinator_nodes{status="ALIVE"}': "3"},
        "Storage nodes that are down: 2.",
    ),
    Fires(
        "FlottaShardsLackReplicas",
        {"flotta_coordinator_shards_lacking_replicas": "7"},
        "Shards with too few replicas: 7.",
    ),
    Fires(
        "FlottaProblem",
        {
            'flotta_coordinator_problems{kind="drain-stuck",instance="c1"}': "1",
            'flotta_coordinator_problems{kind="drain-stuck",instance="c2"}': "1",
            'flotta_coordinator_problems{kind="node-away",instance="c1"}': "1",  # has an alert of its own
            'flotta_coordinator_problems{kind="log-sync-hangs",instance="c1"}': "1",  # FlottaDiskHangs
        },
        "The cluster has a problem: drain-stuck.",
        {"kind": "drain-stuck"},
    ),
    Fires(
        "FlottaCertificateEnds",
        {'flotta_coordinator_problems{kind="certificate-ends"}': "1"},
        "A TLS certificate expires soon, or is invalid.",
    ),
    Fires(
        "FlottaRequestsLimited",
        {
            'flotta_gateway_requests_total{code="OK"}': "0+98",
            'flotta_gateway_requests_total{code="RATE_LIMITED"}': "0+2",
        },
        "More than 1% of requests are rate-limited.",
    ),
    Fires(
        "FlottaLimitReached",
        {'flotta_rpc_refused_total{bound="connections",instance="n1"}': "0+1"},
        "The gRPC port of n1 is at its limit of connections, and is refusing more.",
        N1 | {"bound": "connections"},
    ),
    Fires(
        "FlottaDiskSlow",
        {
            'flotta_log_sync_seconds_bucket{instance="n1",le="0.01"}': "0+90",
            'flotta_log_sync_seconds_bucket{instance="n1",le="0.1"}': "0+100",
            'flotta_log_sync_seconds_bucket{instance="n1",le="+Inf"}': "0+100",
        },
        "The disk of n1 is slow: the 99th percentile of fsyncs is 91ms.",
        N1,
    ),
    Fires(
        "FlottaReplicaBehind",
        {'flotta_storage_apply_lag_entries{instance="n1"}': "2500"},
        "A replica on n1 is 2500 log entries behind.",
        N1,
    ),
    Fires(
        "FlottaDamageFound",
        {'flotta_storage_damage_found_total{instance="n1"}': "0+1"},
        "The disk of n1 returned corrupt data.",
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
        "The gateway g1 receives no shard map from the coordinators.",
        {"instance": "g1"},
    ),
    Fires(
        "FlottaMirrorStopped",
        {'flotta_gateway_mirror_stopped{table="orders",instance="g1"}': "1"},
        "The mirror orders has stopped following its source.",
        {"table": "orders"},
    ),
    Fires(
        "FlottaMirrorBehind",
        {'flotta_gateway_mirror_lag_seconds{table="orders",instance="g1"}': "600"},
        "The mirror orders is up to 10m 0s behind its source.",
        {"table": "orders"},
    ),
    Fires(
        "FlottaBackupOld",
        {"flotta_admin_backup_last_success_timestamp_seconds": "-180000"},  # the test's time begins at 0
        "The newest backup of some tables is 2d 2h 16m 0s old.",
    ),
    Fires(
        "FlottaBackupOld",
        {
            "flotta_admin_backup_last_success_timestamp_seconds": "0",
            "flotta_admin_backup_oldest_table_timestamp_seconds": "-180000",
        },
        "The newest backup of some tables is 2d 2h 16m 0s old.",
    ),
    Fires(
        "FlottaNoBackup",
        {"flotta_admin_backup_last_success_timestamp_seconds": "0", "flotta_admin_backup_missing_tables": "1"},
        NO_BACKUP,
    ),
    Fires(
        "FlottaArchiveBehind",
        {"flotta_admin_archive_lag_seconds": "90"},
        "The archive is 1m 30s behind.",
    ),
    Fires(
        "FlottaQueueStalled",  # across a failover, with a minute without samples
        {
            OF_MAIL % ("oldest_ready_seconds", "n1"): "400+15x8 stale",
            OF_MAIL % ("oldest_ready_seconds", "n2"): "_x13 600+15x99",
            OF_MAIL % ("consumers", "n2"): "_x13 0+0x99",
            'flotta_storage_queue_consumers{table="jobs",queue="other"}': "1",
        },
        "The queue mail in jobs has ready jobs but no working consumer.",
        MAIL,
    ),
    Fires(
        "FlottaQueueStalled",  # a crash loop
        {
            OF_MAIL % ("oldest_ready_seconds", "n1"): "400",
            OF_MAIL % ("consumers", "n1"): "3",
            OF_MAIL % ("progressing", "n1"): "0",
        },
        "The queue mail in jobs has ready jobs but no working consumer.",
        MAIL,
    ),
    Fires(
        "FlottaQueueBehind",
        {OF_MAIL % ("oldest_ready_seconds", "n1"): "7200", OF_MAIL % ("consumers", "n1"): "1"},
        "A job of mail in jobs has been ready for 2h 0m 0s.",
        MAIL,
    ),
    Fires("FlottaSchedulesStopped", {"flotta_storage_schedules_stopped": "2"}, "Schedules that add no jobs: 2."),
    Fires(
        "FlottaQueueDeadJobs",
        {'flotta_storage_queue_jobs{table="jobs",queue="mail",state="dead"}': "3"},
        "Dead jobs of mail in jobs: 3.",
        MAIL,
    ),
)
HOUR: Final = 240  # scrapes


def promtool(*arguments: str | Path) -> None:
    done = subprocess.run(["promtool", *arguments], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def evaluate(folder: Path, every: str, tests: Sequence[Mapping[str, Any]]) -> None:
    """`every`: how often Prometheus looks at the rules."""
    file = folder / "alerts.yml"
    file.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "evaluation_interval": every, "tests": list(tests)}))
    promtool("test", "rules", file)


@pytest.mark.system
def test_every_alert_has_a_severity_and_an_action() -> None:
    promtool("check", "rules", RULES)
    for name, rule in BY_NAME.items():
        assert rule["labels"]["severity"] in ("critical", "warning"), name
        assert set(rule["annotations"]) == {"summary", "description", "runbook"}, name


def test_the_helm_chart_has_the_same_alerts() -> None:
    copy = ROOT / "deploy" / "helm" / "flotta" / "alerts.yml"
    assert copy.read_text("utf-8") == RULES.read_text("utf-8"), "run `make docs`"


def test_the_named_commands_and_pages_exist() -> None:
    text = " ".join(rule["annotations"]["description"] for rule in BY_NAME.values())
    commands = set(re.findall(r"`flotta ([a-z-]+)", text))
    reference = (ROOT / "docs/reference/command-reference.md").read_text("utf-8")
    assert (
        {"status", "drain"}
        <= commands
        == {one for one in commands if re.search(rf"^## flotta {one}\b", reference, re.M)}
    )
    assert all((ROOT / page).is_file() for page in re.findall(r"docs/[a-z/-]+\.md", text))


def test_every_alert_names_the_runbook_that_the_manual_links_to() -> None:
    listing = ROOT / "docs/reference/alerts.md"
    links = dict(re.findall(r"^\| \[`(\w+)`\]\((\S+)\)", listing.read_text("utf-8"), re.M))
    for name, rule in BY_NAME.items():
        runbook = rule["annotations"]["runbook"]
        assert (listing.parent / links[name]).resolve() == ROOT / runbook, name
        page, _, anchor = runbook.partition("#")
        headings = re.findall(r"^#+ (.*)", (ROOT / page).read_text("utf-8"), re.M)
        assert not anchor or anchor in [heading.lower().replace(" ", "-") for heading in headings], name


def test_the_manual_has_the_severity_thresholds_and_wait_of_every_alert() -> None:
    documented = {}
    page = (ROOT / "docs/reference/alerts.md").read_text("utf-8")
    for severity, table in re.findall(r"^`(critical|warning)` alerts .*\n\n((?:\|.*\n)+)", page, re.M):
        for name, condition, wait in re.findall(r"^\| \[`(\w+)`\]\S+ \| (.*) \| (.*) \|$", table, re.M):
            amounts = re.findall(r"(\d[\d,]*) ?(%|ms\b|s\b|min\b|days\b|)", condition.replace("99th", ""))
            numbers = {round(int(number.replace(",", "")) * UNITS[unit], 6) for number, unit in amounts}
            documented[name] = (severity, wait, numbers)
    assert documented.keys() == BY_NAME.keys()
    for name, rule in BY_NAME.items():
        limits = re.findall(r"[<>] ([\d.]+)(?: \* (\d+))?", rule["expr"])
        numbers = {float(number) * int(factor or 1) for number, factor in limits} - {0}
        numbers |= {int(minutes) * 60 for minutes in re.findall(r"changes\(.*\[(\d+)m\]", rule["expr"])}
        wait = f"{wait_minutes(rule)} min" if "for" in rule else "none"
        assert documented[name] == (rule["labels"]["severity"], wait, numbers), name


def wait_minutes(rule: Mapping[str, Any]) -> int:
    return int(rule.get("for", "0m").removesuffix("m"))


def of_cluster(labels: Mapping[str, str], series: Mapping[str, str]) -> list[dict[str, str]]:
    """Input for promtool, with these target labels."""
    matchers = ",".join(f'{name}="{value}"' for name, value in labels.items())
    return [
        {
            "series": name.replace("{", f"{{{matchers},") if "{" in name else f"{name}{{{matchers}}}",
            "values": values if " " in values else f"{values}x{HOUR}" if "+" in values else f"{values}+0x{HOUR}",
        }
        for name, values in series.items()
    ]


@pytest.mark.system
def test_every_alert_fires_after_its_wait_for_its_own_cluster(tmp_path: Path) -> None:
    """Healthy clusters that share either label with it neither hide the alert nor get one."""
    assert {one.alert for one in FIRES} == set(BY_NAME)
    neighbours = [
        *of_cluster(SHOP | {"namespace": "other"}, HEALTHY),
        *of_cluster(SHOP | {"flotta_cluster": "other"}, HEALTHY),
    ]
    tests = []
    for one in FIRES:
        rule = BY_NAME[one.alert]
        alert = {
            "exp_labels": {**SHOP, **one.labels, **rule["labels"]},
            "exp_annotations": rule["annotations"] | {"summary": one.summary},
        }
        # Rates are known from the second evaluation on.
        wait = wait_minutes(rule)
        expected = [{"eval_time": f"{wait + 1}m", "alertname": one.alert, "exp_alerts": [alert]}]
        if wait:
            expected.append({"eval_time": f"{wait - 1}m", "alertname": one.alert, "exp_alerts": []})
        series = [*of_cluster(SHOP, one.series), *neighbours]
        tests.append({"name": one.alert, "interval": "15s", "input_series": series, "alert_rule_test": expected})
    evaluate(tmp_path, "1m", tests)


@pytest.mark.system
def test_a_cluster_without_any_target_fires_one_alert(tmp_path: Path) -> None:
    """Both before the first target, and long after the last one has vanished."""
    firing = {
        "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "70m",
        "exp_samples": [{"labels": '{alertname="FlottaClusterUnreachable"}', "value": 1}],
    }
    inputs = ([], of_cluster(SHOP, {UP: "1 stale"}))
    evaluate(tmp_path, "1m", [{"interval": "15s", "input_series": one, "promql_expr_test": [firing]} for one in inputs])


@pytest.mark.system
def test_colocated_cluster_does_not_hide_an_unlabelled_one(tmp_path: Path) -> None:
    series = [{"series": UP, "values": "0x20"}, *of_cluster(SHOP, HEALTHY)]
    firing = {
        "expr": 'count(ALERTS{alertname="FlottaClusterUnreachable",alertstate="firing",namespace=""})',
        "eval_time": "3m",
        "exp_samples": [{"labels": "{}", "value": 1}],
    }
    evaluate(tmp_path, "1m", [{"interval": "15s", "input_series": series, "promql_expr_test": [firing]}])


@pytest.mark.system
def test_targets_without_labels_fire_no_alert_even_when_they_get_one(tmp_path: Path) -> None:
    """The cluster runs a release that lacks the newer metrics. It gets a label after five minutes."""
    newer = re.compile("source_up|left_out|mirror_info|_peers|_total")
    older = {name: value for name, value in HEALTHY.items() if not newer.search(name)}
    series = [
        *({"series": name, "values": f"{value}x20 stale"} for name, value in older.items()),
        *of_cluster({"flotta_cluster": "shop"}, {name: f"_x21 {value}x{HOUR}" for name, value in older.items()}),
    ]
    quiet = {"expr": "count_over_time(ALERTS[1h])", "eval_time": "40m", "exp_samples": []}
    evaluate(tmp_path, "1m", [{"interval": "15s", "input_series": series, "promql_expr_test": [quiet]}])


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

    def of_leader(name: str, scrapes: range, value: float, normal: float = 0) -> None:
        """A metric of the leading coordinator, which is another one after each restart."""
        series[name] = lambda scrape: None if latest(scrape) < 2 else value if latest(scrape) in scrapes else normal

    def burst(name: str, each: float, more: float) -> None:
        """A counter that grows by `each` in every scrape, and once by `more` when a machine goes away."""
        series[name] = lambda scrape: each * scrape + more * sum(scrape > begin for begin in begins)

    for machine in range(3):
        labels = f'{{instance="m{machine}"}}'
        of_machine(f'up{{job="flotta",instance="m{machine}"}}', machine, 1, 1, away=0)
        of_machine("flotta_ready" + labels, machine, 0, 1)
        of_machine("flotta_gateway_map_version" + labels, machine, 7, 7)
        of_machine("flotta_gateway_mirror_source_up" + labels, machine, 0, 1)
        of_machine("flotta_coordinator_peers" + labels, machine, 3, 3)
        of_machine(f'process_start_time_seconds{{job="flotta",instance="m{machine}"}}', machine, 2, 1)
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
    of_leader('flotta_coordinator_is_leader{instance="m0"}', range(0), 0, normal=1)
    of_machine('flotta_coordinator_is_leader{instance="m1"}', 1, 0, 0)
    of_machine('flotta_coordinator_is_leader{instance="m2"}', 2, 0, 0)
    of_machine('flotta_service_info{service="admin"}', 0, 1, 1)
    of_leader('flotta_coordinator_mirror_info{table="orders"}', range(0), 1, normal=1)
    of_leader("flotta_coordinator_shards_without_leader", range(2, 5), 4)
    of_leader("flotta_coordinator_shards_lacking_replicas", range(2, 9), 12)
    of_leader('flotta_coordinator_nodes{status="DEAD"}', range(2, 9), 1)
    of_leader('flotta_coordinator_problems{kind="catching-up"}', range(8, 16), 1)
    of_leader('flotta_gateway_mirror_stopped{table="orders"}', range(2, 4), 1)
    of_leader('flotta_gateway_mirror_lag_seconds{table="orders"}', range(2, 6), 400)
    of_leader("flotta_admin_archive_lag_seconds", range(2, 6), 90)
    of_leader("flotta_admin_backup_last_success_timestamp_seconds", range(0), 0)
    of_leader('flotta_coordinator_problems{kind="loop-blocked"}', range(2, 4), 1)
    burst('flotta_gateway_requests_total{code="OK"}', 1_000, 0)
    burst('flotta_gateway_requests_total{code="UNAVAILABLE"}', 0, 300)
    burst('flotta_gateway_requests_total{code="RATE_LIMITED"}', 0, 300)
    return series


@pytest.mark.system
def test_a_rolling_upgrade_fires_no_alert(tmp_path: Path) -> None:
    series = [
        {"series": name, "values": " ".join("stale" if (one := value(n)) is None else f"{one:g}" for n in range(HOUR))}
        for name, value in upgrade().items()
    ]
    # These conditions were true for a while, so that only their time kept the alerts quiet.
    pending = set(BY_NAME) - {
        "FlottaBackupOld",
        "FlottaCertificateEnds",
        "FlottaClusterUnreachable",
        "FlottaLinkBroken",
        "FlottaMirrorOnlyCopy",
        "FlottaMirrorSourceUnreachable",
        "FlottaNoGatewayReady",
        "FlottaNodeRefusesPuts",
        "FlottaProcessRestarts",
        "FlottaReplicasDiffer",
        "FlottaQueueBehind",
        "FlottaQueueDeadJobs",
        "FlottaQueueStalled",
        "FlottaSchedulesStopped",
        "FlottaDamageFound",
        "FlottaDiskFills",
        "FlottaDiskHangs",
        "FlottaDiskNearlyFull",
        "FlottaRequestsSlow",
        "FlottaTransactionsSlow",
        "FlottaQueriesSlow",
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
    broken.write_text(RULES.read_text("utf-8").replace("kind) (", "kind) ((", 1))
    with pytest.raises(AssertionError, match="could not parse expression"):
        promtool("check", "rules", broken)
