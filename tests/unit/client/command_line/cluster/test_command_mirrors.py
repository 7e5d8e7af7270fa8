"""`flotta mirror`: requests, output and exit codes; and what `flotta status` says of mirrors."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
from click.testing import CliRunner
from flotta.command_line.commands import operations as cli_orders
from flotta_proto.kvdb import coordinator_pb2 as cp

from tests.harness.client.built_command_line import command_line
from tests.harness.client.fake_admin import KEY, FakeAdmin
from tests.harness.gateway.fake_cluster import FakeCluster

pytestmark = pytest.mark.slow

PROMOTE = "POST /admin/ops/mirrors/promote"
CANCEL = "POST /admin/ops/mirrors/cancel"
COPY = "POST /admin/ops/mirrors/copy"
LIST = "GET /admin/mirrors"
"""Its answers are lists, in a list of answers that come one after the other."""
DONE = {"message": "orders is being promoted", "name": "orders", "map_version": 9}
Run = Callable[..., Any]


def mirror(name: str = "orders", **changes: Any) -> dict[str, Any]:
    return {
        "name": name,
        "table_id": f"t-{name}",
        "source": "rome:7000",
        "cluster_id": "rome",
        "whole": True,
        "rows": 12,
        "lag_changes": 0,
        "lag_ms": 0,
        "problem": None,
        "promotion": None,
        **changes,
    }


@pytest.fixture
def admin() -> Iterator[FakeAdmin]:
    with FakeAdmin() as admin:
        yield admin


@pytest.fixture
def flotta_mirror(admin: FakeAdmin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setattr(cli_orders, "POLL_S", 0.01)

    def run(line: str = "", code: int = 0, stdin: str | None = None) -> Any:
        environ = {
            "FLOTTA_ADMIN": admin.url,
            "FLOTTA_ADMIN_API_KEY": KEY,
            "FLOTTA_DATA": str(tmp_path),
            "FLOTTA_CONFIG": "",
            "XDG_CONFIG_HOME": str(tmp_path),
            "TERM": "dumb",
            "COLUMNS": "200",
        }
        ended = CliRunner(env=environ).invoke(command_line(), ["mirror", *line.split()], input=stdin)
        assert ended.exit_code == code, ended.output
        return ended

    return run


def requests_of(admin: FakeAdmin) -> list[Any]:
    return [json.loads(body) for method, _, body in admin.asked if method == "POST"]


def test_without_a_command_the_mirrors_are_listed(flotta_mirror: Run, admin: FakeAdmin) -> None:
    found = [
        mirror("logs", whole=False),
        mirror(lag_changes=3, lag_ms=400),
        mirror("own", table_id=None, problem="there is a table"),
        mirror("users", problem="the link is cut"),
        mirror("visits", promotion="1 of 2 shards"),
        mirror("words", whole=None, rows=None, lag_changes=None, lag_ms=None, source=None),
    ]
    admin.answers = {LIST: [found]}
    lines = [" ".join(line.split()) for line in flotta_mirror().stdout.splitlines()]
    assert lines == [
        "mirror source state rows copied lag",
        "logs rome:7000 COPYING 12",
        "orders rome:7000 FOLLOWING 3 changes, for 0.4 s",
        "own rome:7000 NOT MIRRORED",
        "users rome:7000 STOPPED",
        "visits rome:7000 PROMOTING",
        "words STARTING",
        "visits is being promoted: 1 of 2 shards",
        "note: own is not mirrored: there is a table",
        "! mirror users is stalled: the link is cut",
    ]
    for line in ("--json", "list --json"):
        assert json.loads(flotta_mirror(line).stdout) == found
    assert "promote" in flotta_mirror("--help").stdout


def test_empty_list_explains_how_to_create_mirrors(flotta_mirror: Run, admin: FakeAdmin) -> None:
    admin.answers = {LIST: [[]], "GET /admin/cluster/findings": {"findings": []}}
    assert "mirror_source" in flotta_mirror().stdout
    assert json.loads(flotta_mirror("--json").stdout) == []
    assert flotta_mirror("promote --all").stdout == "there are no mirrors\n"
    assert requests_of(admin) == []


def test_promote_waits_for_completion(flotta_mirror: Run, admin: FakeAdmin) -> None:
    """The table has its name at the source as well, so the list still shows it."""
    left = mirror(table_id=None, problem="there is an ordinary table")
    lists = [[mirror()], [mirror(promotion="0 of 1")], (503, {"message": "busy"}), [mirror(promotion="1 of 1")], [left]]
    admin.answers = {LIST: list(lists), PROMOTE: DONE}
    assert flotta_mirror("promote orders").stdout == "orders now accepts writes\n"
    assert requests_of(admin) == [{"name": "orders", "unsafe": False}]
    admin.answers[LIST] = list(lists)
    (output,) = json.loads(flotta_mirror("promote orders --json").stdout)
    assert output == {"name": "orders", "message": "orders now accepts writes", "lag_changes": 0, "lag_ms": 0}


def test_a_promotion_that_waits_for_its_source_says_so_once(flotta_mirror: Run, admin: FakeAdmin) -> None:
    stuck = [mirror(problem="the link is cut")]
    admin.answers = {LIST: [[mirror()], stuck, stuck, stuck, []], PROMOTE: DONE}
    output = flotta_mirror("promote orders").stderr
    what_to_do = (
        "fix that; if the source is permanently lost, rerun the command with --unsafe; "
        "to leave the table where it is, rerun it with --cancel"
    )
    assert output == f"mirror orders is stalled: the link is cut; {what_to_do}\n"


def test_a_promoted_table_that_is_read_only_takes_no_writes(flotta_mirror: Run, admin: FakeAdmin) -> None:
    admin.answers = {LIST: [[mirror()], []], PROMOTE: DONE | {"read_only": True}}
    assert flotta_mirror("promote orders").stdout == (
        "orders is now an ordinary, read-only table: `flotta table set orders --writable` enables writes\n"
    )


def test_a_promotion_whose_source_is_gone_is_not_waited_for(flotta_mirror: Run, admin: FakeAdmin) -> None:
    """The source was dropped just when the promotion began. Others are waited for."""
    gone, users = mirror(problem="the source has dropped this table", only_unsafe=True), mirror("users")
    admin.answers = {LIST: [[mirror(), users], [gone, users], [gone]], PROMOTE: DONE}
    output = flotta_mirror("promote orders users", code=3).stdout
    advice = (
        "it rejects writes until you rerun the command, with --unsafe to keep its current rows, or with --cancel "
        "to follow the source again"
    )
    assert output == (
        f"orders was not promoted: the source has dropped this table; {advice}\nusers now accepts writes\n"
    )
    admin.answers[LIST] = [[gone], [gone], []]
    assert flotta_mirror("promote orders --unsafe --yes").stdout.startswith("orders now accepts writes")


def test_unsafe_promotion_reports_only_new_problems(flotta_mirror: Run, admin: FakeAdmin) -> None:
    lost, other = [mirror(problem="the source is lost")], [mirror(problem="a shard has no leader")]
    admin.answers = {LIST: [lost, lost, other, other, []], PROMOTE: DONE}
    output = flotta_mirror("promote orders --unsafe --yes").stderr
    assert output == "mirror orders is stalled: a shard has no leader\n"


def test_an_unsafe_promotion_asks_first_and_says_what_is_lost(flotta_mirror: Run, admin: FakeAdmin) -> None:
    late = mirror(lag_changes=12, lag_ms=61_000)
    behind = "it is 12 changes and 61 s behind its source"
    admin.answers = {LIST: [[late]], PROMOTE: DONE}
    refused = flotta_mirror("promote orders --unsafe", code=3, stdin="yes\n")
    assert f"orders: {behind}\n" in refused.stderr and "nothing was done" in refused.stderr
    assert requests_of(admin) == []
    flotta_mirror("promote orders --unsafe", code=1, stdin="")
    assert requests_of(admin) == []
    admin.answers[LIST] = [[late], [late], []]
    output = flotta_mirror("promote orders --unsafe", stdin="orders\n").stdout
    assert output.endswith(f"orders now accepts writes; {behind}\n")
    admin.answers[LIST] = [[late], [late], []]
    (output,) = json.loads(flotta_mirror("promote orders --unsafe --yes --json").stdout)
    assert (output["lag_changes"], output["lag_ms"]) == (12, 61_000)
    assert requests_of(admin) == [{"name": "orders", "unsafe": True}] * 2


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({}, "it was up to date at its last contact with the source"),
        ({"lag_changes": None, "lag_ms": None}, "its lag is unknown"),
        ({"lag_changes": 1, "lag_ms": 0}, "it is 1 change and 0.0 s behind its source"),
    ],
)
def test_mirror_lag_is_described(flotta_mirror: Run, admin: FakeAdmin, changes: Any, words: str) -> None:
    admin.answers = {LIST: [[mirror(**changes)], []], PROMOTE: DONE}
    assert flotta_mirror("promote orders --unsafe --yes").stdout == f"orders now accepts writes; {words}\n"


def test_all_mirrors_are_promoted_at_once(flotta_mirror: Run, admin: FakeAdmin) -> None:
    both = [mirror(), mirror("users"), mirror("own", table_id=None, problem="there is a table")]
    admin.answers = {LIST: [both, both, [both[1]], []], PROMOTE: DONE}
    assert flotta_mirror("promote --all").stdout == "orders now accepts writes\nusers now accepts writes\n"
    assert [one["name"] for one in requests_of(admin)] == ["orders", "users"]
    admin.answers[LIST] = [both, []]
    assert "Type `2 mirrors` to continue" in flotta_mirror("promote --all --unsafe", code=3, stdin="\norders\n").stderr


def test_a_repeated_promotion_changes_nothing(flotta_mirror: Run, admin: FakeAdmin) -> None:
    admin.answers = {LIST: [[]], PROMOTE: DONE | {"message": "orders is already an ordinary table"}}
    for line in ("promote orders", "promote orders orders --unsafe"):
        assert flotta_mirror(line).stdout == "orders is already an ordinary table\n"
    assert len(requests_of(admin)) == 2


@pytest.mark.parametrize(("status", "code"), [(412, 3), (404, 1)])
def test_a_refused_promotion_does_not_stop_the_others(
    flotta_mirror: Run, admin: FakeAdmin, status: int, code: int
) -> None:
    admin.answers = {LIST: [[mirror()], []], PROMOTE: [(status, {"message": "name: not this one"}), DONE]}
    output = flotta_mirror("promote users orders", code=code).stdout
    assert output == "users was not promoted: name: not this one\norders now accepts writes\n"
    admin.answers[PROMOTE] = (status, {"message": "name: not this one"})
    output = json.loads(flotta_mirror("promote users --json", code=code).stdout)
    assert output == [{"name": "users", "refused": "name: not this one"}]


def test_a_promotion_is_cancelled(flotta_mirror: Run, admin: FakeAdmin) -> None:
    admin.answers = {
        LIST: [[mirror(), mirror("users")]],
        CANCEL: [DONE | {"message": "orders follows its source"}, (412, {"message": "name: it is too late"})],
    }
    output = flotta_mirror("promote --all --cancel", code=3).stdout
    assert output == "orders follows its source\nthe promotion of users was not cancelled: name: it is too late\n"
    assert requests_of(admin) == [{"name": "orders"}, {"name": "users"}]


@pytest.mark.parametrize(
    "line", ["promote", "promote orders --unsafe --cancel", "promote orders --all", "copy", "copy a b", "nothing"]
)
def test_usage_errors_change_nothing(flotta_mirror: Run, admin: FakeAdmin, line: str) -> None:
    flotta_mirror(line, code=2)
    assert admin.asked == []


def test_interrupted_promotion_continues(flotta_mirror: Run, admin: FakeAdmin, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(monotonic=time.monotonic, sleep=mock.Mock(side_effect=KeyboardInterrupt))
    monkeypatch.setattr(cli_orders, "time", clock)
    admin.answers = {LIST: [[mirror()]], PROMOTE: DONE}
    assert "the promotion continues" in flotta_mirror("promote orders", code=5).stderr


def test_copy_restarts_the_mirror(flotta_mirror: Run, admin: FakeAdmin) -> None:
    admin.answers = {LIST: [[mirror()]], COPY: DONE | {"message": "all rows of orders will be copied again"}}
    expected = "all rows of orders will be copied again; `flotta mirror` shows the progress\n"
    assert flotta_mirror("copy orders").stdout == expected
    assert json.loads(flotta_mirror("copy orders --json").stdout)["map_version"] == 9
    assert requests_of(admin) == [{"name": "orders"}] * 2
    admin.answers[COPY] = (404, {"message": "name: there is no table 'users'"})
    assert "`flotta mirror` lists the mirrors" in flotta_mirror("copy users", code=1).stderr


def test_copy_that_may_lose_rows_needs_confirmation(
    flotta_mirror: Run, admin: FakeAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin.answers = {LIST: [[mirror(problem="the source has gone back")]], COPY: DONE}
    assert "add --yes" in flotta_mirror("copy orders", code=2, stdin="y\n").stderr
    monkeypatch.setattr("flotta.command_line.commands.mirrors.is_terminal", lambda: True)
    output = flotta_mirror("copy orders", code=1, stdin="n\n").stderr
    assert output.startswith("mirror orders is stalled: the source has gone back\nRows that exist only in this cluster")
    assert requests_of(admin) == []
    flotta_mirror("copy orders", stdin="y\n")
    flotta_mirror("copy orders --yes")
    assert len(requests_of(admin)) == 2


@pytest.fixture
async def cluster(admin: FakeAdmin) -> AsyncIterator[FakeCluster]:
    """`orders` is a mirror there."""
    cluster = await FakeCluster().start(nodes=1, shards=1)
    options = cp.TableOptions(read_only=True, mirror=cp.MirrorOf(cluster_id="rome", copy=1))
    cluster.state.tables.add(table_id="t-orders", name="orders", options=options)
    yield cluster
    await cluster.stop()


@pytest.mark.parametrize(
    ("answer", "line", "problem"),
    [
        ([mirror(lag_changes=3, lag_ms=400)], "1 mirror following, 0.4 s behind at most", ""),
        (
            [mirror(of_a_later_release=1, problem="the link is cut")],
            "1 mirror stalled",
            "mirror orders is stalled: the link is",
        ),
        ([mirror(table_id="t-other", problem="of another cluster")], "1 mirror", ""),
        ((503, {"message": "no leader"}), "1 mirror", ""),
    ],
)
async def test_status_reports_mirror_health(
    admin: FakeAdmin, cluster: FakeCluster, tmp_path: Path, answer: Any, line: str, problem: str
) -> None:
    """Without the admin service, it says that there are mirrors."""
    admin.answers = {LIST: [answer]}
    environ = {
        "FLOTTA_ADMIN": admin.url,
        "FLOTTA_ADMIN_API_KEY": KEY,
        "FLOTTA_GATEWAY": cluster.coordinator.address,  # which is no gateway; that is a problem of its own
        "FLOTTA_COORDINATORS": cluster.coordinator.address,
        "FLOTTA_DATA": str(tmp_path),
        "XDG_CONFIG_HOME": str(tmp_path),
        "COLUMNS": "200",
    }
    ended = await asyncio.to_thread(CliRunner(env=environ).invoke, command_line(), ["status"])
    assert f"\n{line} (`flotta mirror` lists them)\n" in ended.stdout
    assert ("is stalled" in ended.stdout, problem in ended.stdout) == (bool(problem), True)


def test_an_unsafe_promotion_says_how_long_the_source_was_silent(flotta_mirror: Run, admin: FakeAdmin) -> None:
    """Before it asks, and again with the time that the answer took."""
    first, later = (mirror(problem="cut", silent_ms=ms, newest_change_age_ms=86_400_000) for ms in (25_000, 40_000))
    admin.answers = {LIST: [[first]], PROMOTE: DONE}
    assert "unknown, silent for 25 s" in flotta_mirror().stdout
    admin.answers[LIST] = [[first], [later], [mirror(promotion="stopping replication on the shards")], []]
    ended = flotta_mirror("promote orders --unsafe", stdin="orders\n")
    assert "the source has not responded for at least 25 s" in ended.stderr
    assert "at least 40 s, and any writes since then are missing (the newest change here is 24 h old)" in ended.stdout


def test_a_rejoin_asks_first(flotta_mirror: Run, admin: FakeAdmin) -> None:
    old = mirror("default", table_id=None, cluster_id=None, problem="it has rows", rejoin_cluster_id="paris")
    done = {"message": "default is a mirror of cluster paris now"}
    admin.answers = {LIST: [[old, mirror()]], "POST /admin/ops/mirrors/rejoin": done}
    refused = flotta_mirror("rejoin --all", code=3, stdin="yes\n")
    assert "default: its rows will be replaced with those of cluster paris at rome:7000" in refused.stderr
    flotta_mirror("rejoin default", code=1, stdin="")
    assert requests_of(admin) == []
    assert flotta_mirror("rejoin --all", stdin="default\n").stdout.endswith(f"{done['message']}\n")
    assert requests_of(admin) == [{"name": "default", "cluster_id": "paris"}]
    admin.answers[LIST] = [[mirror()]]
    assert "no table can rejoin" in flotta_mirror("rejoin --all --yes", code=3).stderr


def test_dry_runs_request_nothing(flotta_mirror: Run, admin: FakeAdmin) -> None:
    old = mirror("default", table_id=None, cluster_id=None, problem="it has rows", rejoin_cluster_id="paris")
    admin.answers = {LIST: [[old, mirror(lag_changes=3, lag_ms=2_000)]]}
    assert "would promote orders; it is 3 changes" in flotta_mirror("promote --all --unsafe --yes --dry-run").stdout
    assert "default would not change" in flotta_mirror("promote default --dry-run", code=3).stdout
    assert "default: its rows will be replaced" in flotta_mirror("rejoin --all --yes --dry-run").stdout
    assert "orders would not change" in flotta_mirror("rejoin orders --dry-run", code=3).stdout
    flotta_mirror("promote orders --cancel --dry-run", code=2)
    assert requests_of(admin) == []


def test_empty_list_names_the_unreachable_source(flotta_mirror: Run, admin: FakeAdmin) -> None:
    findings = [{"kind": "node-away", "text": "DEAD"}, {"kind": "mirror-stopped", "text": "rome:7000 is unreachable"}]
    admin.answers = {LIST: [[]], "GET /admin/cluster/findings": [{"findings": findings}, {"findings": []}]}
    assert flotta_mirror().stdout.splitlines() == [
        "there are no mirrors, because a gateway cannot use its mirror_source:",
        "! rome:7000 is unreachable",
    ]
    assert flotta_mirror().stdout.startswith("there are no mirrors: a gateway with mirror_source creates")
