"""Services and clients use plaintext beyond loopback only if they are told to."""

from __future__ import annotations

import flotta
import pytest
from flotta import primatomic
from flotta.command_line import endpoints
from flotta.command_line.admin_api import AdminApi
from flotta.command_line.config import EndpointError
from flotta_admin.settings import AdminSettings
from flotta_coordinator.settings import CoordinatorSettings
from flotta_gateway.settings import GatewaySettings
from flotta_runtime.config.settings_load import parse_args
from flotta_runtime.security.exposure import log_exposure
from flotta_runtime.security.loopback import is_loopback
from flotta_runtime.tls.process_tls import Tls
from flotta_runtime.tls.tls_files import NO_TLS
from flotta_storage.settings import StorageSettings

from tests.harness.network.certificates import Authority


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.9", "::1", "localhost", "LocalHost"])
def test_loopback_hosts_are_recognised(host: str) -> None:
    assert is_loopback(host)


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "", "10.0.0.1", "db", "localhost.example", "127.0.0.1.example"])
def test_other_hosts_are_not_loopback(host: str) -> None:
    assert not is_loopback(host)


@pytest.mark.parametrize(
    ("service", "flags"),
    [
        (CoordinatorSettings, ""),
        (StorageSettings, "--advertise db1:8001"),
        (GatewaySettings, ""),
        (GatewaySettings, "--listen 127.0.0.1:7000 --regatta-listen [::]:8443"),
        (GatewaySettings, "--listen 127.0.0.1:7000 --mirror-source rome1:7000 --mirror-token t"),
        (AdminSettings, "--api-key k"),
    ],
)
def test_service_starts_without_tls_only_if_told_to(service, flags, capsys, monkeypatch):
    argv = ["--internal-token", "t", *flags.split()]
    with pytest.raises(SystemExit, match="2"):
        parse_args(service, argv)
    (message,) = capsys.readouterr().err.splitlines()
    assert "tls_ca_file" in message and "allow_plaintext" in message
    monkeypatch.setenv("FLOTTA_ALLOW_PLAINTEXT", "true")
    assert parse_args(service, argv).allow_plaintext


@pytest.mark.parametrize(("service", "flags"), [(GatewaySettings, ""), (AdminSettings, "--api-key k")])
def test_certificate_alone_does_not_protect_calls_to_other_hosts(service, flags, authority, capsys):
    pair = authority.sign("server")
    argv = ["--internal-token", "t", *flags.split(), f"--tls-cert-file={pair.cert}", f"--tls-key-file={pair.key}"]
    parse_args(service, [*argv, "--coordinators=localhost:9001"])
    argv.append("--coordinators=db1:9001")
    with pytest.raises(SystemExit, match="2"):
        parse_args(service, argv)
    (message,) = capsys.readouterr().err.splitlines()
    assert "db1:9001 without TLS: set tls_ca_file" in message and "allow_plaintext" in message
    parse_args(service, [*argv, f"--tls-ca-file={authority.cert}"])
    parse_args(service, [*argv, "--allow-plaintext"])


@pytest.mark.parametrize(
    "connect",
    [
        lambda host: flotta.Client("localhost:7000", f"{host}:7000", token="secret"),
        lambda host: flotta.AsyncClient(f"dns:///{host}:7000", token=lambda: "secret"),
        lambda host: flotta.Client(f"flotta://secret@{host}"),
        lambda host: primatomic.Client(host, "secret"),
        lambda host: AdminApi(f"http://{host}:8089", "secret", 1_000, NO_TLS),
        lambda host: AdminApi(f"http://{host}:8089", "", 1_000, NO_TLS, "secret"),
    ],
)
def test_client_with_a_secret_needs_tls_for_other_hosts(connect, monkeypatch):
    """No client connects before its first call."""
    connect("[::1]")
    with pytest.raises(Exception, match=r"would be sent to db1\.invalid without TLS") as refused:
        connect("db1.invalid")
    assert "secret" not in str(refused.value)
    monkeypatch.setenv("FLOTTA_ALLOW_PLAINTEXT", "true")
    connect("db1.invalid")


def test_url_can_allow_plaintext(authority: Authority) -> None:
    flotta.Client("db1.invalid", token="")
    flotta.Client("flotta://secret@db1.invalid?allow_plaintext=true")
    flotta.Client(f"flottas://secret@db1.invalid?ca={authority.cert}")
    with pytest.raises(flotta.InvalidArgumentError, match="must be true, or omitted"):
        flotta.Client("flotta://secret@db1.invalid?allow_plaintext=false")


def test_command_line_reads_the_opt_in_from_its_url_and_config_file(tmp_path):
    environ = {"HOME": str(tmp_path), "FLOTTA_URL": "flotta://secret@db1.invalid"}
    with pytest.raises(EndpointError, match=r"without TLS; .* flottas://"):
        _ = endpoints.find(endpoints.NO_FLAGS, environ).token
    config = tmp_path / "config.toml"
    config.write_text("allow_plaintext = true")
    assert endpoints.find(endpoints.Flags(config=config), environ).token == "secret"
    environ["FLOTTA_URL"] += "?allow_plaintext=true"
    assert endpoints.find(endpoints.NO_FLAGS, environ).token == "secret"


def test_metrics_without_tls_are_logged(authority: Authority, capsys: pytest.CaptureFixture[str]) -> None:
    tls = Tls(authority.files(authority.sign("server"), mutual=True))
    log_exposure("gateway", None, http="0.0.0.0:17000")
    log_exposure("gateway", tls, http="127.0.0.1:17000")
    assert capsys.readouterr().err == ""
    log_exposure("gateway", tls, http="0.0.0.0:17000")
    assert "/metrics at 0.0.0.0:17000 and its token travel in plaintext; set http_tls" in capsys.readouterr().err
