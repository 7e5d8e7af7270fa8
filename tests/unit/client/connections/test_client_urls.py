"""URLs give a client its settings, and never show their token."""

import traceback

import pytest
from flotta import Client, InvalidArgumentError, TlsFiles, split_url
from flotta.command_line import endpoints
from flotta.urls import Url, parse_url

from tests.harness.network.certificates import Authority

SECRET = "s3cr" + "et"  # tracebacks quote this file


@pytest.fixture(autouse=True)
def no_cluster(monkeypatch):
    for name in ("FLOTTA_URL", "FLOTTA_GATEWAY", "FLOTTA_DATA", "FLOTTA_TOKEN", "FLOTTA_TOKEN_FILE"):
        monkeypatch.delenv(name, raising=False)


def settings_of(client):
    gateways = client._calls.cluster
    return gateways._addresses, gateways._token, client._calls.timeout_ms


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("flotta://a,b:1/", Url("a,b:1")),
        ("flotta://:token@a", Url("a", "token")),
        (" FLOTTA://t%3Fo/k%40en@[::1]:1/my%20table?timeout_ms=5\n", Url("[::1]:1", "t?o/k@en", "my table", None, 5)),
        ("flottas://a?ca=/a@b/ca.pem&server_name=db", Url("a", tls=TlsFiles(ca_file="/a@b/ca.pem", server_name="db"))),
        ("flottas://@a?ca=c&cert=d&key=e", Url("a", "", tls=TlsFiles(ca_file="c", cert_file="d", key_file="e"))),
    ],
)
def test_parts(text, url):
    assert parse_url(text) == url


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("redis://{}@a", "scheme"),
        ("{}@a:7000", "scheme"),
        ("flotta:/{}@a", "scheme"),
        ("flotta://{}@", "no host"),
        ("flotta://{0}@a,flotta://{0}@b", "must appear once"),
        ("flotta://{}%40a", "must appear once"),
        ("flotta://{}@a:x", "'a:x' is not an address"),
        ("flotta://{}@a/table", "has a path"),
        ("flotta://a/{}", "has a path"),
        ("flotta://x?{}@a", "unknown option;"),
        ("flotta://a?token={}", "unknown option 'token'"),
        ("flotta://{}@a?timeout_ms=0", "timeout_ms must be a whole number above 0"),
        ("flotta://a?timeout_ms={}", "timeout_ms must be a whole number above 0"),
        ("flotta://{}@a?timeout_ms=1&timeout_ms=2", "exactly one value"),
        ("flotta://{}@a?ca=ca.pem", "ca needs TLS"),
        ("flottas://{}@a?ca=/none", "tls_ca_file /none cannot be read"),
        ("flotta://{}%0A1@a", "token must be printable"),
    ],
)
def test_malformed_url_error_names_the_part_and_hides_token(text, words, monkeypatch):
    with pytest.raises(InvalidArgumentError, match=words) as given:
        Client(text.format(SECRET))
    monkeypatch.setenv("FLOTTA_URL", text.format(SECRET))
    with pytest.raises(InvalidArgumentError, match=words) as named:
        Client()
    for raised in (given, named):
        assert SECRET not in "".join(traceback.format_exception(raised.value))


def test_token_mistaken_for_a_host_is_not_shown():
    with pytest.raises(InvalidArgumentError, match="'…:a:1' is ambiguous"):
        Client(f"flotta://{SECRET * 8}:a:1")


def test_a_url_is_refused_where_only_addresses_belong(monkeypatch):
    monkeypatch.setenv("FLOTTA_GATEWAY", f"flotta://{SECRET}@a")
    for make in (Client, lambda: Client("a", f"flotta://{SECRET}@b")):
        with pytest.raises(InvalidArgumentError, match="an address has no token") as raised:
            make()
        assert SECRET not in str(raised.value)


def test_arguments_override_url_and_url_overrides_other_variables(monkeypatch):
    monkeypatch.setenv("FLOTTA_ALLOW_PLAINTEXT", "true")
    monkeypatch.setenv("FLOTTA_GATEWAY", "gateway")
    monkeypatch.setenv("FLOTTA_TOKEN", "variable")
    monkeypatch.setenv("FLOTTA_URL", "flotta://url@a,b:1?timeout_ms=500")
    assert settings_of(Client()) == (("a:7000", "b:1"), "url", 500)
    assert settings_of(Client(token="given", timeout_ms=5_000)) == (("a:7000", "b:1"), "given", 5_000)
    assert settings_of(Client("other")) == (("other:7000",), "variable", 5_000)
    assert (repr(Client()), repr(Client().table("t", int))) == (
        "<Client at a:7000,b:1>",
        "<Table 't' of int at a:7000,b:1>",
    )


def test_cli_uses_url_unless_a_flag_names_a_gateway(tmp_path):
    ca = str(Authority(tmp_path).files(None).ca_file)
    environ = {"FLOTTA_URL": f"flottas://url@a?ca={ca}", "FLOTTA_GATEWAY": "b", "XDG_CONFIG_HOME": str(tmp_path)}
    found = endpoints.find(endpoints.Flags(), environ)
    assert (found.gateway, found.token, found.tls.ca_file) == (("a:7000",), "url", ca)
    found = endpoints.find(endpoints.Flags(gateway="c"), environ)
    assert (found.gateway, found.token, found.tls.ca_file) == (("c:7000",), "", None)


def test_the_table_is_split_off():
    assert split_url("flotta://t/k@a:1,b:2/jobs?timeout_ms=5") == ("flotta://t/k@a:1,b:2?timeout_ms=5", "jobs")
    assert split_url("flotta://a") == ("flotta://a", "")
