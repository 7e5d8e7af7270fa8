"""The table of findings, the pass that applies its causes, and what is derived from it."""

import re
from pathlib import Path

import pytest
from flotta_cluster.health import kinds
from flotta_cluster.health.causes import apply_causes
from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.findings import no_leader_finding
from flotta_proto.kvdb import coordinator_pb2 as pb

from scripts import gen_findings_docs

ROOT = Path(__file__).resolve().parents[3]
NODES = [pb.NodeRecord(node_id=f"node-{name}", address=f"{name}.example:8000") for name in "ab"]


def test_explained_kinds_exist() -> None:
    assert {effect for kind in kinds.KINDS.values() for effect in kind.explains} <= kinds.KINDS.keys()


def test_reference_page_is_up_to_date() -> None:
    assert gen_findings_docs.PAGE.read_text("utf-8") == gen_findings_docs.page(), "run `make docs`"


def test_alerts_name_only_problems_of_the_table() -> None:
    selectors = re.findall(r'kind[=!]~?"([^"]+)"', (ROOT / "deploy/prometheus/flotta.yml").read_text("utf-8"))
    named = {name for selector in selectors for name in selector.split("|")}
    assert named
    assert named <= set(filter(kinds.is_problem, kinds.KINDS))


def test_unknown_kind_is_a_problem() -> None:
    assert finding_of("of-a-later-release", "", "").is_problem
    assert not kinds.travels_as_advice("of-a-later-release")


def test_only_notes_that_all_releases_know_travel_with_problems() -> None:
    notes = {name for name in kinds.KINDS if not kinds.is_problem(name) and not kinds.travels_as_advice(name)}
    assert notes == {
        *("node-drained", "node-flapping", "restore-running", "certificate-is-short", "mirror-left-out"),
        *("plaintext-accepted", "peers-outdated", "backup-incomplete"),
    }


@pytest.mark.parametrize("process", ["node-a", "a.example:9001"])
def test_failed_process_explains_only_its_own_machine(process: str) -> None:
    cause = finding_of(kinds.PROCESS_EXITED, process, "the port is taken")
    own, other = (finding_of(kinds.MACHINE_DOWN, name, "retire it") for name in "ab")
    assert apply_causes([cause, own, other], NODES) == (cause, other)


def test_explained_problem_stays_without_its_advice() -> None:
    cause = finding_of(kinds.PROCESS_FAILING, "node-a", "it crashes")
    away = [finding_of(kinds.NODE_AWAY, name, "DEAD", ": restart it") for name in ("node-a", "node-b")]
    texts = [finding.text for finding in apply_causes([cause, *away], NODES)]
    assert texts == ["it crashes", "DEAD", "DEAD: restart it"]
    assert away[0].as_json().keys() == {"kind", "subject", "text", "is_problem"}


def test_process_explains_nothing_about_its_neighbour() -> None:
    findings = (finding_of(kinds.LOOP_BLOCKED, "a.example:9001", ""), finding_of(kinds.PROCESS_SILENT, "node-a", ""))
    assert apply_causes(findings, NODES) == findings


@pytest.mark.parametrize(
    ("cause", "texts"),
    [
        (finding_of(kinds.LINK_BROKEN, "", "broken", related=["node-a"]), ["DEAD", "DEAD: restart it"]),
        (finding_of(kinds.ADDRESS_LOST, "b.example", "stale"), ["DEAD: restart it", "DEAD"]),
    ],
)
def test_network_fault_replaces_the_advice_to_restart(cause: ClusterFinding, texts: list[str]) -> None:
    away = [finding_of(kinds.NODE_AWAY, name, "DEAD", ": restart it") for name in ("node-a", "node-b")]
    assert [finding.text for finding in apply_causes([*away, cause], NODES)] == [*texts, cause.text]


def test_advice_about_the_quorum_goes_only_if_all_silent_coordinators_are_explained() -> None:
    cause = finding_of(kinds.SERVICE_FAILING, "a", "its log is gone")
    for silent, has_advice in ((["a:9001"], False), (["a:9001", "b:9001"], True)):
        leaderless, _ = apply_causes([no_leader_finding(silent, len(silent), data_is_served=False), cause], ())
        assert ("restart" in leaderless.text) is has_advice
