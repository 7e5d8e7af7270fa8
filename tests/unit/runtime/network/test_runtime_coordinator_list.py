"""What a process logs about the coordinators in its settings, and which of their releases it accepts."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest import mock

import grpc
import grpc.aio
import pytest
from flotta_cluster.features import FLOOR_RELEASE
from flotta_proto.kvdb.coordinator_pb2 import GetCoordinatorLeaderResponse
from flotta_runtime.errors import StartupError
from flotta_runtime.own_cluster import OwnCluster
from flotta_runtime.rpc import coordinator_list
from flotta_runtime.rpc.coordinator_list import WARN_AFTER_S, WARN_EVERY_S, CoordinatorList

Answers = dict[str, grpc.StatusCode | None]


class Process:
    """A process with two coordinators in its settings. `answers`: None is a coordinator that is in no cluster yet."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, answers: Answers) -> None:
        self.answers, self.now_s = answers, 100.0
        self.releases = dict.fromkeys(answers, FLOOR_RELEASE)
        dial: Any = lambda address: SimpleNamespace(grpc=address, metadata=())  # noqa: E731
        self.list = CoordinatorList(OwnCluster(), tuple(answers), dial)
        self.list._log = self.log = mock.Mock()
        monkeypatch.setattr(coordinator_list, "CoordinatorStub", self.stub)

    def stub(self, address: str) -> Any:
        async def answer(request: object, **options: object) -> GetCoordinatorLeaderResponse:
            code = self.answers[address]
            if code is not None:
                raise grpc.aio.AioRpcError(code, mock.Mock(), mock.Mock(), f"{code.name} there")
            return GetCoordinatorLeaderResponse(release=self.releases[address])

        return SimpleNamespace(GetCoordinatorLeader=answer)

    async def warnings_after(self, seconds: float) -> int:
        self.now_s += seconds
        with mock.patch.object(asyncio.get_running_loop(), "time", lambda: self.now_s):
            await self.list.check()
        return int(self.log.warning.call_count)


async def test_entirely_wrong_list_is_logged_once_then_rarely(monkeypatch: pytest.MonkeyPatch) -> None:
    process = Process(monkeypatch, {"a:1": grpc.StatusCode.UNAVAILABLE, "b:2": grpc.StatusCode.UNIMPLEMENTED})
    times_s = (0, WARN_AFTER_S - 1, 1, 1, WARN_EVERY_S - 2, 1)
    assert [await process.warnings_after(seconds) for seconds in times_s] == [0, 0, 1, 1, 1, 2]
    process.log.warning.assert_called_with(
        "no coordinator has answered yet: check `coordinators`",
        reason="a:1: UNAVAILABLE there; b:2: it is not a coordinator",
    )


async def test_late_or_stopping_coordinators_are_not_logged(monkeypatch: pytest.MonkeyPatch) -> None:
    silent: Answers = {"a:1": grpc.StatusCode.UNAVAILABLE, "b:2": grpc.StatusCode.UNAVAILABLE}
    process = Process(monkeypatch, dict(silent))
    await process.warnings_after(0)
    process.answers["b:2"] = None
    await process.warnings_after(WARN_AFTER_S)
    process.answers |= silent
    assert await process.warnings_after(WARN_EVERY_S) == 0


async def test_process_does_not_start_in_a_cluster_below_the_floor(monkeypatch: pytest.MonkeyPatch) -> None:
    process = Process(monkeypatch, {"a:1": grpc.StatusCode.UNAVAILABLE, "b:2": grpc.StatusCode.UNAVAILABLE})
    process.releases["b:2"] = "0.9.0"
    await process.list.check()
    process.answers["b:2"] = None
    with pytest.raises(StartupError, match=f"coordinator at b:2 runs a release before {FLOOR_RELEASE}.*upgrade it"):
        await process.list.check()


async def test_one_returning_older_coordinator_ends_no_process(monkeypatch: pytest.MonkeyPatch) -> None:
    process = Process(monkeypatch, {"a:1": None, "b:2": None})
    process.releases["b:2"] = "0.9.0"
    await process.list.check()
    process.answers["a:1"] = grpc.StatusCode.UNAVAILABLE
    await process.list.check()
    assert process.list.reached == {"b:2"}
