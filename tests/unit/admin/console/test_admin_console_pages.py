"""Console pages with mixed releases, unverifiable tokens, and several tabs or viewers."""

from __future__ import annotations

import asyncio
import html
import re
from collections.abc import AsyncIterator
from importlib import resources
from unittest import mock

import httpx
import pytest
from flotta_admin.backups.inventory.backup_folder import BackupList
from flotta_admin.backups.inventory.overview import backup_overview
from flotta_admin.callers import NOT_KNOWN_YET, Caller, Callers, RefusedCaller
from flotta_admin.cluster.answer_cache import AnswerCache
from flotta_admin.cluster.counted_map import CountedMap
from flotta_admin.cluster.known_map import KnownMap
from flotta_admin.console.app import make_console
from flotta_admin.operations.seals import Seals
from flotta_admin.operations.sign_in_codes import SignInCodes
from flotta_admin.operations.sign_outs import SignOuts
from flotta_cluster.errors import Timeout, Unavailable
from flotta_cluster.permissions import Right
from flotta_proto.flotta.access_pb2 import AccessNews
from flotta_proto.flotta.cluster_pb2 import ExplainShardResponse
from flotta_proto.flotta.operator_pb2 import ListJobsResponse
from flotta_proto.flotta.sizes_pb2 import ReadSizesResponse
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.security.credentials import Credentials

from tests.harness.waiting import until

pytestmark = pytest.mark.slow

MAP = pb.ClusterState(
    map_version=1,
    cluster_id="c-1",
    tables=[pb.TableRecord(table_id="t1", name="orders", num_shards=1, replication_factor=1)],
    shards={"t1-0": pb.ShardRecord(shard_id="t1-0", replicas=["node-1"])},
)


@pytest.fixture
def callers() -> Callers:
    return Callers("key", Credentials.unenforced(), SYSTEM_CLOCK)


@pytest.fixture
def context() -> mock.MagicMock:
    """Of an admin service without a cluster."""
    known_map = mock.Mock(latest=mock.AsyncMock(return_value=KnownMap(CountedMap(MAP), 1, "")))
    return mock.MagicMock(clock=SYSTEM_CLOCK, known_map=known_map)


@pytest.fixture
async def browser(context: mock.MagicMock, callers: Callers, sign_outs: SignOuts) -> AsyncIterator[httpx.AsyncClient]:
    answers = AnswerCache(SYSTEM_CLOCK)
    seals = Seals("key", "token", SYSTEM_CLOCK)
    app = make_console(
        context, callers, seals, SignInCodes(seals, context.coordinators, SYSTEM_CLOCK), answers, sign_outs
    )
    headers = {"sec-fetch-site": "same-origin"}
    transport = httpx.ASGITransport(app)  # type: ignore[arg-type]
    async with httpx.AsyncClient(transport=transport, base_url="http://console", headers=headers) as found:
        yield found
    await answers.close()


async def test_notice_is_shown_once_and_survives_background_refresh(
    browser: httpx.AsyncClient, context: mock.MagicMock
) -> None:
    context.keys.delete, context.keys.page = mock.AsyncMock(), mock.AsyncMock(return_value=([], b""))
    await browser.post("/sign-in", data={"secret": "key"})
    for _ in range(2):
        assert (await browser.post("/delete-key?table=t&key=k", data={"version": "1"})).status_code == 303
        assert "k was deleted." not in (await browser.get("/keys?table=t", headers={"hx-request": "true"})).text
        page = await browser.get("/keys?table=t")
        assert "k was deleted." in page.text
        assert "k was deleted." not in (await browser.get("/keys?table=t")).text


async def test_an_open_page_stays_while_tokens_cannot_be_checked(browser: httpx.AsyncClient, callers: Callers) -> None:
    update = {"hx-request": "true"}
    with mock.patch.object(callers, "holder", mock.AsyncMock(return_value=Caller("credential ann", Right.READ))) as ann:
        assert (await browser.post("/sign-in", data={"secret": "a token"})).status_code == 303
        ann.return_value = NOT_KNOWN_YET
        answer = await browser.get("/tables", headers=update)
        assert (answer.status_code, "hx-refresh" in answer.headers) == (503, False)
        answer = await browser.get("/tables")
        assert answer.status_code == 503 and "Try again in a second" in answer.text
        ann.return_value = RefusedCaller(401, "invalid_api_key")
        answer = await browser.get("/tables", headers=update)
        assert (answer.status_code, answer.headers["hx-refresh"]) == (401, "true")


async def test_request_without_a_session_reports_that_nothing_changed(
    browser: httpx.AsyncClient, callers: Callers, context: mock.MagicMock
) -> None:
    drop = {"name": "orders", "typed": "orders", "table_id": "t1"}
    answer = await browser.post("/drop-table", data=drop)
    assert answer.status_code == 401 and "no longer signed in. Nothing was changed." in answer.text
    with mock.patch.object(
        callers, "holder", mock.AsyncMock(return_value=Caller("credential ann", Right.ADMIN))
    ) as ann:
        await browser.post("/sign-in", data={"secret": "a token"})
        ann.return_value = RefusedCaller(401, "invalid_api_key")
        answer = await browser.post("/drop-table", data=drop)
        assert answer.status_code == 401 and "may have been revoked. Nothing was changed." in answer.text
        assert '<input type="hidden" name="to" value=".">' in answer.text
    assert context.coordinators.mock_calls == []


async def test_unknown_outcome_advises_rotating_the_token(browser: httpx.AsyncClient, context: mock.MagicMock) -> None:
    context.coordinators.change_credential = mock.AsyncMock(side_effect=Timeout("no answer"))
    context.coordinators.dated_credentials = mock.AsyncMock(return_value=AccessNews())
    context.coordinators.state = mock.AsyncMock(return_value=MAP)
    await browser.post("/sign-in", data={"secret": "key"})
    page = (await browser.post("/rotate-token", data={"name": "ann"})).text
    assert "The old tokens may no longer be valid. Rotate the token again." in page
    page = (await browser.post("/create-credential", data={"name": "ann"})).text
    assert (
        "ann may or may not have been created: no answer. If it is listed on the Access page, rotate its token." in page
    )


def test_every_form_that_changes_something_has_an_id() -> None:
    templates = (resources.files("flotta_admin.console") / "templates").iterdir()
    plain = [action for file in templates for action in re.findall(r'method="post"(.*?)>', file.read_text("utf-8"))]
    assert sorted(plain) == [' action="sign-in" class="card sign-in"', ' action="sign-out"']


async def test_repeated_submission_is_handled_once(browser: httpx.AsyncClient, context: mock.MagicMock) -> None:
    may_finish = asyncio.Event()

    async def put(*arguments: object) -> None:
        await may_finish.wait()

    async def save(action: str, value: str) -> int:
        """Each request has a new multipart boundary."""
        fields = {"written": (None, "text"), "key": (None, "k"), "value": (None, value)}
        return (await browser.post(action, files=fields)).status_code

    async def open_form() -> str:
        page = (await browser.get("/edit-key?table=orders")).text
        return html.unescape(re.findall(r'action="(edit-key.*?)"', page)[0])

    context.keys.put = mock.AsyncMock(side_effect=put)
    await browser.post("/sign-in", data={"secret": "key"})
    action = await open_form()
    clicks = asyncio.gather(save(action, "a"), save(action, "a"))
    await until(lambda: context.keys.put.await_count)
    may_finish.set()
    assert [*await clicks, await save(action, "a")] == [303, 303, 303]
    assert context.keys.put.await_count == 1
    assert [await save(action, "b"), await save(await open_form(), "a")] == [303, 303]
    assert context.keys.put.await_count == 3
    context.keys.put.side_effect = [Unavailable("no gateway"), None]
    assert [await save(action, "c"), await save(action, "c")] == [503, 303]


async def test_static_files_are_cached_per_release(browser: httpx.AsyncClient) -> None:
    link = re.search(r'"(static/console\.css)(\?v=\w+)"', (await browser.get("/sign-in")).text)
    assert link is not None
    kept = {end: (await browser.get(link[1] + end)).headers["cache-control"] for end in (link[2], "", "?v=0", "?v=")}
    assert "immutable" in kept.pop(link[2])
    assert set(kept.values()) == {"no-cache"}


async def test_many_viewers_of_a_table_ask_the_coordinator_once(
    browser: httpx.AsyncClient, context: mock.MagicMock
) -> None:
    context.coordinators.operations = mock.AsyncMock(return_value=ListJobsResponse())
    context.coordinators.explain = mock.AsyncMock(return_value=ExplainShardResponse(now=["node-1 is away"]))
    context.coordinators.sizes = mock.AsyncMock(return_value=ReadSizesResponse())
    await browser.post("/sign-in", data={"secret": "key"})
    for _ in range(3):
        assert "node-1 is away" in (await browser.get("/table?name=orders")).text
    context.coordinators.explain.assert_awaited_once_with("t1-0")
    context.coordinators.sizes.assert_awaited_once_with("t1")


async def test_backups_are_judged_by_the_last_known_map(context: mock.MagicMock) -> None:
    context.archiver = None
    context.backups.found = mock.AsyncMock(return_value=BackupList([], 0))
    context.known_map.latest = mock.AsyncMock(return_value=KnownMap(CountedMap(MAP), 1, "nobody leads"))
    found = await backup_overview(context.backups, context.archiver, context.known_map, context.clock.wall_ms())
    assert found.judged.state == "bad"
    assert found.problem == "Cannot check for new tables without a backup: nobody leads"
    context.coordinators.state.assert_not_called()
