"""Makes a cluster in this process store what earlier releases did. Such data can be opened, so it must keep working."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
from flotta_cluster.indexes.definitions import FIRST_EXTRACTION
from flotta_coordinator import leadership
from flotta_coordinator.api import indexes_service, mirrors_service, operator_service
from flotta_coordinator.core.commands import mirror_commands, table_commands
from flotta_storage.mirrors import mirror_command, mirror_requests, term_requests
from flotta_storage.watches import watch_requests


def name_no_terms(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (term_requests, watch_requests):
        monkeypatch.setattr(module, "needs_term_name", lambda _: False)


def store_no_witnesses(monkeypatch: pytest.MonkeyPatch) -> None:
    def encoder_for(_: Any, step: Any) -> Any:
        return mirror_command.split_step_payload if step.HasField("split") else mirror_command.mirror_payload

    monkeypatch.setattr(mirror_requests, "_encoder_for", encoder_for)


def prepare_no_splits(monkeypatch: pytest.MonkeyPatch) -> None:
    def unprepared(table: str, num_shards: int, **_: bool) -> table_commands.SetShardCount:
        return table_commands.SetShardCount(table, num_shards)

    commands = SimpleNamespace(**vars(table_commands) | {"SetShardCount": unprepared})
    monkeypatch.setattr(operator_service, "table_commands", commands)


def limit_no_mirrors(monkeypatch: pytest.MonkeyPatch) -> None:
    def unlimited(*fields: Any, **_: Any) -> mirror_commands.CreateMirror:
        return mirror_commands.CreateMirror(*fields)

    commands = SimpleNamespace(**vars(mirror_commands) | {"CreateMirror": unlimited})
    monkeypatch.setattr(mirrors_service, "mirror_commands", commands)


def give_no_uids(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leadership, "with_seed", lambda command, _: command)


def with_first_extraction() -> Any:
    """A context in which new indexes are like those of release 0.6."""
    return mock.patch.object(indexes_service, "SECOND_EXTRACTION", FIRST_EXTRACTION)
