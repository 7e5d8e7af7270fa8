"""Settings and the first start: which data directories may join the coordinators."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import cast
from unittest.mock import AsyncMock

import pytest
from flotta_consensus.identity import DataDirectory, Identity
from flotta_consensus.peer_identity import PeerAnswer
from flotta_coordinator.core.recovery.recovery_rules import SILENT, UNREADABLE, Answer
from flotta_coordinator.group import Coordinators
from flotta_coordinator.known_roster import KnownRoster
from flotta_coordinator.recovery import founding
from flotta_coordinator.settings import CoordinatorSettings
from flotta_replica.node import formation
from flotta_replica.node.formation import AdmissionDelayed, NodeKind, agree, check_one_cluster, check_recalled
from flotta_runtime.config.settings_load import SettingsError, load_settings
from flotta_runtime.errors import StartupError
from flotta_runtime.network.listening import all_interfaces
from flotta_runtime.rpc.server import Channel, Dial

PEERS = "c1=h:9001,c2=h:9002,c3=h:9003"


def load(*argv: str) -> CoordinatorSettings:
    return load_settings(CoordinatorSettings, argv, {"KVDB_INTERNAL_GRPC_TOKEN": "t"})


def test_coordinator_binds_the_port_of_its_own_address() -> None:
    assert load("--node-id", "c2", "--peers", PEERS).listen == all_interfaces("h:9002")
    assert load("--node-id", "c2", "--peers", PEERS, "--listen", "127.0.0.1:0").listen == "127.0.0.1:0"
    assert load().listen == "0.0.0.0:9001"
    assert load("--peers", "coordinator-1=[fd00::1]:9004").listen == "[::]:9004"
    assert load().coordinators().replicas == (1 << 32 | 1,)


@pytest.mark.parametrize(
    ("argv", "sentence"),
    [
        (("--peers", "c1=h:1,c2=h:2"), "there must be 1, 3 or 5"),
        (("--peers", "c1=h:1,c2=h:2,c3=h:3", "--node-id", "c4"), "node_id c4 is not among the peers"),
        (("--peers", "c1=h:1,c1=h:2,c3=h:3"), "contains a value twice"),
        (("--peers", "coordinator-1=h"), "must be host:port"),
        (("--peers", "coordinator-1=h:99999"), "bad port"),
        (("--peers", "coordinator-1"), "must be id=host:port"),
        (("--suspect-after-ms", "10000"), "suspect_after_ms is no longer a setting, and is always 3000"),
        (("--election-timeout-ms", "599"), "election_timeout_ms 599 must be at least 600"),
    ],
)
def test_invalid_settings_give_a_one_sentence_error(argv: tuple[str, ...], sentence: str) -> None:
    with pytest.raises(SettingsError, match=sentence) as caught:
        load(*argv)
    assert "\n" not in str(caught.value)


MEMBERS = (("c1", "h:1"), ("c2", "h:2"), ("c3", "h:3"))
KNOWN = KnownRoster(Coordinators(MEMBERS, "c1"), Path("/nonexistent"))
COORDINATOR = founding.coordinator_kind(KNOWN)


def answer(name: str, *, store: str = "", cluster: str = "", knows: str = "") -> PeerAnswer:
    return PeerAnswer(Identity(name, store or f"s-{name}", cluster, 0), knows)


def ask(name: str, answers: dict[int, PeerAnswer]) -> str | None:
    return agree(Identity(name, f"s-{name}"), Coordinators(MEMBERS, name), COORDINATOR, answers, lambda: "fresh")


def test_the_first_of_all_new_members_names_the_cluster() -> None:
    assert ask("c1", {2: answer("c2"), 3: answer("c3")}) == "fresh"
    assert ask("c2", {1: answer("c1"), 3: answer("c3")}) is None
    assert ask("c2", {1: answer("c1", cluster="fresh"), 3: answer("c3")}) == "fresh"


def test_first_member_adopts_an_existing_cluster_id() -> None:
    assert ask("c1", {2: answer("c2", cluster="x"), 3: answer("c3")}) == "x"
    assert ask("c1", {2: answer("c2", cluster="x", knows="s-c1"), 3: answer("c3")}) == "x"


@pytest.mark.parametrize(
    ("answers", "sentence"),
    [
        ({2: answer("c2", cluster="x", knows="old"), 3: answer("c3")}, "lost its directory cannot come back"),
        (
            {2: answer("c2", cluster="x"), 3: answer("c3", cluster="y")},
            "h:3 belongs to cluster y, the other coordinators to cluster x: correct the list",
        ),
        ({2: answer("c9"), 3: answer("c3")}, "h:2 is the address of c9, but `peers` gives it to c2"),
        ({2: answer("c2", store="s-c1"), 3: answer("c3")}, "runs with a copy of this data directory"),
    ],
)
def test_impostors_and_foreign_members_are_refused(answers: dict[int, PeerAnswer], sentence: str) -> None:
    with pytest.raises(StartupError, match=sentence):
        ask("c1", answers)


MINE = Identity("c1", "s-c1", "ours", 1)


@pytest.mark.parametrize(
    "answers",
    [
        {},
        {2: answer("c2", cluster="ours", knows="s-c1")},
        {2: answer("c2", cluster="ours"), 3: answer("c3")},
        {2: answer("c2"), 3: answer("c3")},
        {2: answer("c2", cluster="foreign"), 3: answer("c3", cluster="ours", knows="s-c1")},
        {2: answer("c2", cluster="ours", knows="s-c1"), 3: answer("c3", cluster="ours", knows="another")},
    ],
)
def test_known_directory_starts_if_recognised_or_unopposed(answers: dict[int, PeerAnswer]) -> None:
    check_recalled(MINE, answers)


def test_a_new_directory_does_not_start_between_two_clusters() -> None:
    founders = Coordinators(MEMBERS, "c1")
    check_one_cluster(founders, COORDINATOR, {2: answer("c2", cluster="foreign")})
    answers = {2: answer("c2", cluster="foreign"), 3: answer("c3", cluster="ours")}
    with pytest.raises(StartupError, match="h:3 belongs to cluster ours, the other coordinators to cluster foreign"):
        check_one_cluster(founders, COORDINATOR, answers)


@pytest.mark.parametrize(
    ("answers", "sentence"),
    [
        (
            {2: answer("c2", cluster="foreign")},
            "c2 belongs to cluster foreign, the data directory of c1 to cluster ours",
        ),
        ({2: answer("c2", cluster="foreign"), 3: answer("c3")}, "c2 belongs to cluster foreign"),
        ({3: answer("c3", cluster="ours", knows="another")}, "c3 knows c1 with another data directory"),
    ],
)
def test_known_directory_is_refused_if_all_others_object(answers: dict[int, PeerAnswer], sentence: str) -> None:
    with pytest.raises(StartupError, match=sentence):
        check_recalled(MINE, answers)


async def test_first_start_reports_what_it_waits_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    new = {"h:1": answer("c1"), "h:3": answer("c3")}
    named = {"h:1": answer("c1", cluster="x"), "h:3": answer("c3")}
    rounds = [{"h:3": answer("c3")}, new, named, named]
    admissions = iter([AdmissionDelayed(), None])
    messages: list[str] = []

    class Target:
        def __init__(self, address: str) -> None:
            self.address = address

        async def close(self) -> None:
            """Nothing is open."""

    async def asked(target: Target, *_: object) -> PeerAnswer | None:
        return rounds[len(messages)].get(target.address)

    async def admission(*_: object) -> AdmissionDelayed | None:
        return next(admissions)

    monkeypatch.setattr(formation, "_ask", asked)
    monkeypatch.setattr(formation, "_ASK_AGAIN_MS", 1)
    directory, kind = DataDirectory.open(tmp_path, "c2"), NodeKind("coordinator", admission, str)
    dial = cast("Dial", Target)
    found = await formation.join(directory, Coordinators(MEMBERS, "c2"), kind, dial, lambda: "fresh", messages.append)
    directory.close()
    assert (found.cluster_id, found.node_num) == ("x", 2)
    assert messages == [
        "waiting for c1 to answer",
        "waiting for c1 to name the cluster",
        "waiting for the other coordinators to admit c2",
    ]


async def test_refused_founder_joins_only_with_its_recorded_directory(tmp_path, monkeypatch):
    kind = NodeKind("coordinator", AsyncMock(side_effect=StartupError("the name is taken")), str)
    directory = DataDirectory.open(tmp_path, "c2")
    mine = directory.identity.store_id

    async def join(known_to_c1, known_to_c3):
        answers = [answer("c1", cluster="x", knows=known_to_c1), answer("c3", cluster="x", knows=known_to_c3)]
        monkeypatch.setattr(formation, "_ask", AsyncMock(side_effect=answers))
        return await formation.join(directory, Coordinators(MEMBERS, "c2"), kind, lambda _: AsyncMock(), str)

    with pytest.raises(StartupError, match="the name is taken"):
        await join("", "")
    with pytest.raises(StartupError, match="c3 knows c2 with another data directory"):
        await join(mine, "its successor")
    assert (await join("", mine)).node_num == 2
    directory.close()


async def test_mixed_clusters_are_refused_during_admission(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    answers = [answer("c1", cluster="x"), answer("c3", cluster="y")]
    monkeypatch.setattr(formation, "_ask", AsyncMock(side_effect=answers))
    kind = NodeKind("coordinator", AsyncMock(return_value=AdmissionDelayed()), str)
    dial = cast("Dial", lambda address: AsyncMock())
    directory = DataDirectory.open(tmp_path, "c2")
    with pytest.raises(StartupError, match="h:3 belongs to cluster y"):
        await formation.join(directory, Coordinators(MEMBERS, "c2"), kind, dial, lambda: "fresh")
    directory.close()


@pytest.mark.parametrize("failure", [SILENT, UNREADABLE])
async def test_new_directory_waits_if_a_survey_fails(monkeypatch: pytest.MonkeyPatch, failure: Answer) -> None:
    monkeypatch.setattr(founding, "ask", AsyncMock(return_value=failure))
    target = cast("Channel", SimpleNamespace(address="127.0.0.1:7001"))
    said = await founding.admission(KNOWN, target, Identity("coordinator-1", "store-1"))
    assert isinstance(said, AdmissionDelayed) and "127.0.0.1:7001" in said.reason
