"""FLOTTA_DATA names the data directory of a cluster. A program that sets it reaches that cluster or none."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from pathlib import Path

import flotta
import pytest
from flotta.command_line import endpoints
from flotta.command_line.config import EndpointError
from flotta.command_line.endpoints import Flags
from flotta.local_cluster import HELD, look, publish
from flotta.primatomic import Client as LockClient
from flotta.primatomic_errors import InvalidArgument
from flotta_consensus.identity import DataDirectory

HERE = {"gateway": "127.0.0.1:1", "coordinators": "127.0.0.1:2", "admin": "http://127.0.0.1:3"}


@pytest.fixture
def environ(tmp_path: Path) -> dict[str, str]:
    return {"FLOTTA_DATA": str(tmp_path / "mine"), "XDG_CONFIG_HOME": str(tmp_path)}


def refusals(environ: Mapping[str, str], monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """What each kind of client says, before it has spoken to anybody."""
    found = {}
    for name in HERE:
        with pytest.raises(EndpointError) as refused:
            endpoints.find(Flags(), environ, needs=(name,))
        found[name] = str(refused.value)
    for variable in [name for name in os.environ if name.startswith(("FLOTTA_", "PRIMATOMIC_"))]:
        monkeypatch.delenv(variable)
    for variable, value in environ.items():
        monkeypatch.setenv(variable, value)
    with pytest.raises(flotta.InvalidArgumentError) as wrong:
        flotta.Client()
    found["sdk"] = str(wrong.value)
    with pytest.raises(InvalidArgument) as unnamed:
        LockClient()
    return found | {"locks": str(unnamed.value)}


def test_directory_without_running_cluster_fails_for_all_clients(
    environ: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mine = tmp_path / "mine"
    for missing in ("there is no such folder", "no cluster has started there", "its cluster is stopped"):
        if missing.startswith("no"):
            mine.mkdir()
        if missing.startswith("its"):
            publish(mine, HERE).close()
        for name, said in refusals(environ, monkeypatch).items():
            assert f"FLOTTA_DATA names {mine}, but {missing}" in said, name


def test_default_ports_are_never_used_as_a_fallback(environ: dict[str, str]) -> None:
    """An address that is named wins. The others are none, and never those of the default ports."""
    for found in (
        endpoints.find(Flags(gateway="db:1"), environ, needs=("gateway",)),
        endpoints.find(Flags(), environ | {"FLOTTA_GATEWAY": "db:1"}, needs=("gateway",)),
    ):
        assert (found.gateway, found.coordinators, found.admin) == (("db:1",), (), "")
    with pytest.raises(EndpointError, match="or specify --coordinators or FLOTTA_COORDINATORS"):
        endpoints.find(Flags(gateway="db:1"), environ, needs=("gateway", "coordinators"))


def test_all_clients_find_a_running_cluster(
    environ: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mine = tmp_path / "mine"
    mine.mkdir()
    with publish(mine, HERE):
        endpoint = endpoints.find(Flags(), environ, needs=tuple(HERE))
        assert (endpoint.gateway, endpoint.coordinators) == (("127.0.0.1:1",), ("127.0.0.1:2",))
        assert endpoint.admin == HERE["admin"]
        monkeypatch.delenv("FLOTTA_GATEWAY", raising=False)
        monkeypatch.setenv("FLOTTA_DATA", str(mine))
        flotta.Client().close()
        assert look(mine).missing == look(mine).missing == "", "a lookup does not release the lock"


def test_a_development_cluster_gets_its_secrets_at_any_address(environ: dict[str, str], tmp_path: Path) -> None:
    """As after `flotta dev --host`. Nothing connects to these addresses."""
    mine = tmp_path / "mine"
    mine.mkdir()
    environ["FLOTTA_TOKEN"] = "secret"
    with publish(mine, HERE | {"gateway": "db1.invalid:1", "admin": "http://db1.invalid:3"}):
        endpoint = endpoints.find(Flags(), environ)
        assert (endpoint.token, endpoint.allow_plaintext) == ("secret", True)
        assert not endpoints.find(Flags(admin="http://db2.invalid:3"), environ).allow_plaintext
        with pytest.raises(EndpointError, match=r"would be sent to db2\.invalid without TLS"):
            _ = endpoints.find(Flags(gateway="db2.invalid:1"), environ).token


def test_legacy_endpoints_file_falls_back_to_member_directory_locks(tmp_path: Path) -> None:
    """As those of earlier releases and of `make up`."""
    (tmp_path / "endpoints.json").write_text(json.dumps(HERE))
    assert look(tmp_path).missing == "", "there is nothing else to go by"
    coordinator, node = (DataDirectory.open(tmp_path / name, name) for name in ("coordinator-1", "node-1"))
    assert look(tmp_path).missing == ""
    coordinator.close()
    assert look(tmp_path).missing == "", "a node runs"
    node.close()
    assert look(tmp_path).missing == "its cluster is stopped"
    DataDirectory.open(tmp_path / "node-1", "node-1").close()  # a lookup keeps no lock


def test_released_endpoints_file_means_the_cluster_is_stopped(tmp_path: Path) -> None:
    (tmp_path / "endpoints.json").write_text(json.dumps(HERE | {HELD: "while it runs"}))
    assert look(tmp_path).missing == "its cluster is stopped"


def test_stopped_default_cluster_does_not_hide_another(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After `make dev` was stopped, `make up` serves the default ports, and commands run in the same folder."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "flotta-data").mkdir()
    environ = {"XDG_CONFIG_HOME": str(tmp_path)}
    running = publish(tmp_path / "flotta-data", HERE)
    assert endpoints.find(Flags(), environ).coordinators == ("127.0.0.1:2",)
    running.close()
    endpoint = endpoints.find(Flags(), environ)
    assert (endpoint.gateway, endpoint.coordinators_from, endpoint.admin_from) == (
        ("localhost:7000",),
        *["the default"] * 2,
    )
