"""Where the command line finds a cluster: configuration file, environment, what local clusters leave behind."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from flotta.command_line import endpoints
from flotta.command_line.config import EndpointError
from flotta.command_line.endpoints import Flags
from flotta_runtime.tls.process_tls import TlsFiles

NO_FLAGS = Flags()


@pytest.fixture
def environ(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    monkeypatch.chdir(tmp_path)
    return {"FLOTTA_DATA": str(tmp_path / "dev"), "XDG_CONFIG_HOME": str(tmp_path)}


def write(path: Path, text: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def test_config_file_applies_unless_overridden(environ: dict[str, str], tmp_path: Path) -> None:
    path = write(
        tmp_path / "flotta" / "config.toml",
        """
        gateway = ["a:1", "b:2"]
        coordinators = "c:3,d:4"
        admin = "https://e:5/"
        admin_key_file = "key"
        tls_ca = "ca.pem"
        tls_server_name = "db"
        """,
    )
    write(path.parent / "key", " secret\n")
    endpoint = endpoints.find(NO_FLAGS, environ)
    assert (endpoint.gateway, endpoint.coordinators) == (("a:1", "b:2"), ("c:3", "d:4"))
    assert (endpoint.admin, endpoint.admin_key, endpoint.admin_from) == ("https://e:5", "secret", str(path))
    assert (endpoint.tls.ca_file, endpoint.tls.server_name) == (path.parent / "ca.pem", "db")
    assert "secret" not in repr(endpoint)
    environ |= {"FLOTTA_GATEWAY": "f:6", "FLOTTA_ADMIN": "http://g:7", "FLOTTA_ADMIN_API_KEY": "other"}
    endpoint = endpoints.find(Flags(coordinators="h:8"), environ)
    assert (endpoint.gateway, endpoint.coordinators) == (("f:6",), ("h:8",))
    assert (endpoint.admin, endpoint.admin_key, endpoint.admin_from) == ("http://g:7", "other", "FLOTTA_ADMIN")


def test_explicit_file_overrides_the_user_file(environ: dict[str, str], tmp_path: Path) -> None:
    write(tmp_path / "flotta" / "config.toml", 'gateway = "a:1"\n')
    by_variable = write(tmp_path / "b.toml", 'gateway = "b:2"\nadmin_key = "k"\n')
    by_flag = write(tmp_path / "c.toml", 'gateway = "c:3"\n')
    assert endpoints.find(NO_FLAGS, environ).gateway == ("a:1",)
    environ["FLOTTA_CONFIG"] = str(by_variable)
    endpoint = endpoints.find(NO_FLAGS, environ)
    assert (endpoint.gateway, endpoint.admin_key) == (("b:2",), "k")
    assert endpoints.find(Flags(config=by_flag), environ).gateway == ("c:3",)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("gatway = 'a:1'", "unknown key gatway; did you mean gateway"),
        ("zzz = 1", "unknown key zzz; valid keys are admin"),
        ("gateway = 7", "gateway must be a string or a list of strings"),
        ("admin = ['a']", "admin must be a string"),
        ("gateway = [", "is not TOML"),
        ("token_file = 'a'\ngateway = 'a:1'\ntoken_file = 'a'", "token_file is set twice, in lines 1 and 3"),
        ("gateway = 'a:b'", "is not an address; write"),
        ("admin = 'ftp://a'", "is not a URL"),
        ("admin = 'http://a/x?y'", "is not a URL"),
    ],
)
def test_invalid_file_error_names_the_key(environ: dict[str, str], tmp_path: Path, text: str, words: str) -> None:
    path = write(tmp_path / "config.toml", text)
    with pytest.raises(EndpointError, match=words) as caught:
        endpoints.find(Flags(config=path), environ)
    assert "config.toml" in str(caught.value)


def test_unreadable_key_file_fails_only_commands_that_need_it(environ: dict[str, str], tmp_path: Path) -> None:
    path = write(tmp_path / "config.toml", "admin_key_file = 'absent'")
    endpoint = endpoints.find(Flags(config=path), environ)
    with pytest.raises(EndpointError, match="admin_key_file"):
        _ = endpoint.admin_key


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_common_file_variants_are_parsed(environ: dict[str, str], tmp_path: Path, encoding: str) -> None:
    """By Notepad, and by PowerShell's `>`."""
    path = tmp_path / "config.toml"
    path.write_bytes("gateway = 'a'\r\nadmin = 'http://proxy/flotta/'\r\nadmin_key_file = 'key'\r\n".encode(encoding))
    (tmp_path / "key").write_bytes("secret\r\n".encode(encoding))
    endpoint = endpoints.find(Flags(config=path), environ)
    assert (endpoint.gateway, endpoint.admin, endpoint.admin_key) == (("a:7000",), "http://proxy/flotta", "secret")
    environ |= {"FLOTTA_ADMIN_API_KEY": "\ufeffother\r"}
    assert endpoints.find(Flags(config=path), environ).admin_key == "other"


def test_home_directory_is_expanded_without_a_shell(
    environ: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    write(tmp_path / "mine.toml", "admin_key_file = '~/key'\ntls_ca = '~/ca.pem'")
    write(tmp_path / "key", "secret")
    endpoint = endpoints.find(NO_FLAGS, environ | {"FLOTTA_CONFIG": "~/mine.toml"})
    assert (endpoint.admin_key, endpoint.tls.ca_file) == ("secret", tmp_path / "ca.pem")
    tls = TlsFiles(ca_file=Path("~/other.pem"))
    assert endpoints.find(Flags(tls=tls), environ).tls.ca_file == tmp_path / "other.pem"
    with pytest.raises(EndpointError, match=r"FLOTTA_CONFIG: .* no such home directory"):
        endpoints.find(NO_FLAGS, environ | {"FLOTTA_CONFIG": "~nobody-of-this-name/x"})


def test_explicit_file_must_exist(environ: dict[str, str], tmp_path: Path) -> None:
    with pytest.raises(EndpointError, match="--config"):
        endpoints.find(Flags(config=tmp_path / "absent"), environ)
    with pytest.raises(EndpointError, match="FLOTTA_CONFIG"):
        endpoints.find(NO_FLAGS, environ | {"FLOTTA_CONFIG": "absent.toml"})


@pytest.mark.parametrize("name", ["gateway", "coordinators", "admin"])
def test_stray_endpoints_file_cannot_point_to_other_machines(
    environ: dict[str, str], tmp_path: Path, name: str
) -> None:
    """The directory's creator must get neither the admin key nor the written values."""
    del environ["FLOTTA_DATA"]
    environ["FLOTTA_ADMIN_API_KEY"] = "secret"
    here = {"gateway": "[::1]:7000", "coordinators": "localhost:1,127.0.0.1:2", "admin": "http://127.0.0.1:9"}
    file = tmp_path / "flotta-data" / "endpoints.json"
    write(file, json.dumps(here))
    assert endpoints.find(NO_FLAGS, environ).admin_key == "secret"
    for host in ("db.example", "127.0.0.1.example", "10.0.0.1"):
        address = f"http://{host}:1" if name == "admin" else f"localhost:1,{host}:1"
        write(file, json.dumps(here | {name: address}))
        with pytest.raises(EndpointError, match=f"{host}.*is not on this machine.*--{name}"):
            endpoints.find(NO_FLAGS, environ)
        flags = Flags(**{name: address})
        assert getattr(endpoints.find(flags, environ), f"{name}_from") == f"--{name}"
        assert endpoints.find(NO_FLAGS, environ | {"FLOTTA_DATA": "flotta-data"}).admin_key == "secret"


def test_locality_check_uses_the_host_not_the_dns_server(environ: dict[str, str], tmp_path: Path) -> None:
    del environ["FLOTTA_DATA"]
    write(tmp_path / "flotta-data" / "endpoints.json", '{"gateway": "dns://127.0.0.1/db.example:7000"}')
    with pytest.raises(EndpointError, match=r"db\.example.*is not on this machine"):
        endpoints.find(NO_FLAGS, environ)


def test_local_cluster_key_is_found_but_never_sent_elsewhere(environ: dict[str, str], tmp_path: Path) -> None:
    write(tmp_path / "data" / "admin-api-key", "made\n")
    unnamed = {name: value for name, value in environ.items() if name != "FLOTTA_DATA"}
    assert endpoints.find(NO_FLAGS, unnamed).admin_key == "made"
    assert endpoints.find(Flags(admin="http://far:8089"), unnamed).admin_key == ""
    write(tmp_path / "dev" / "endpoints.json", '{"admin": "http://127.0.0.1:9"}')
    write(tmp_path / "dev" / "admin-api-key", "dev\n")
    endpoint = endpoints.find(NO_FLAGS, environ)
    assert (endpoint.admin, endpoint.admin_key) == ("http://127.0.0.1:9", "dev")
    assert endpoints.find(Flags(admin="http://far:8089"), environ).admin_key == ""


@pytest.mark.parametrize("variable", ["FLOTTA_CONFIG", "FLOTTA_GATEWAY", "FLOTTA_URL", "FLOTTA_DATA"])
def test_empty_variable_counts_as_unset(environ: dict[str, str], tmp_path: Path, variable: str) -> None:
    write(tmp_path / "flotta" / "config.toml", 'gateway = "a:1"\n')
    assert endpoints.find(NO_FLAGS, environ | {variable: ""}, needs=("gateway",)).gateway == ("a:1",)


def test_unusable_token_is_an_error_for_the_admin_service_only_without_a_key(
    environ: dict[str, str], tmp_path: Path
) -> None:
    environ["FLOTTA_TOKEN_FILE"] = str(write(tmp_path / "token", ""))
    assert endpoints.find(NO_FLAGS, environ | {"FLOTTA_ADMIN_API_KEY": "key"}).admin_token == ""
    endpoint = endpoints.find(NO_FLAGS, environ)
    with pytest.raises(EndpointError, match="token is empty"):
        _ = endpoint.admin_token
