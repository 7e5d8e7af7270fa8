"""Calls that an embedded database refuses without changing anything, and the protection of its port."""

import pytest
from flotta import TlsFiles
from flotta_embedded import AsyncDatabase, CannotStart, CommandError, Database, Registry
from flotta_embedded.database.port_security import TOKEN_FILE, PortSecurity, access_rules
from flotta_runtime.security.method_access import Access, AllowedCaller


def test_values_that_cannot_travel_change_nothing(tmp_path):
    registry = Registry()
    registry.command("note")(lambda txn, value: txn.put(b"k", b"noted") or [{(1, 2): 3}])
    with Database(tmp_path, registry=registry) as db:
        db.put(b"k", b"v")
        with pytest.raises(CommandError, match="tuple as a key"):
            db.command("note", 1)
        for value in (1 << 64, -(1 << 63) - 1, "\ud800"):
            with pytest.raises(ValueError, match=r"64 bits|surrogates"):
                db.command("note", value)
            with pytest.raises(ValueError, match=r"64 bits|surrogates"):
                db.command_many([("note", value)])
        with pytest.raises(TypeError, match="must be bytes"):
            db.compare_and_swap(b"k", "v", b"w")
        with pytest.raises(TypeError, match="must be bytes"):
            db.compare_and_remove(b"k", "v")
        with db.read() as now:
            assert now.get(b"k") == b"v"


def test_nodes_of_one_user_share_a_private_random_token(tmp_path, monkeypatch):
    security = PortSecurity("", has_tls=False, insecure=False)
    tokens = []
    for user in ("ann", "bob", "ann"):
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / user))
        tokens.append(security.node_token(has_port=True))
    assert tokens[0] == tokens[2] != tokens[1]
    (tmp_path / "ann" / TOKEN_FILE).chmod(0o644)
    with pytest.raises(CannotStart, match="can be read by others"):
        security.node_token(has_port=True)


@pytest.mark.parametrize("tls", [TlsFiles(), TlsFiles("cert.pem", "key.pem"), TlsFiles(ca_file="ca.pem")], ids=str)
def test_tls_that_leaves_plaintext_is_refused_beyond_loopback(tmp_path, tls):
    with pytest.raises(ValueError, match=r"is beyond loopback.*cert_file=…, key_file=…, ca_file=….*insecure=True"):
        AsyncDatabase(tmp_path, peers={"node-1": "10.0.0.1:1"}, token="a secret", tls=tls)


def test_complete_tls_is_enough_beyond_loopback():
    tls = TlsFiles("cert.pem", "key.pem", ca_file="ca.pem")
    PortSecurity.of("a secret", tls, insecure=False).check(["10.0.0.1:1"])


def test_token_loses_its_line_end():
    assert PortSecurity.of("a secret\r\n", None, insecure=False).node_token(has_port=True) == "a secret"


@pytest.mark.parametrize(
    ("options", "error", "sentence"),
    [
        ({"token": " \n"}, ValueError, "token is missing"),
        ({"token": "pässword"}, ValueError, "token must be printable ASCII"),
        ({"token": b"a secret"}, TypeError, "token is of type bytes"),
        ({"token": "a secret", "tls": True}, TypeError, "tls is of type bool"),
    ],
)
def test_unusable_token_or_tls_is_refused(tmp_path, options, error, sentence):
    with pytest.raises(error, match=sentence):
        AsyncDatabase(tmp_path, peers={"node-1": "10.0.0.1:1"}, insecure=True, **options)


def test_only_services_that_are_declared_open_need_no_token():
    services = [(print, None, "my.Open"), (print, None, "my.Closed")]
    access = Access("token", rules=access_rules(services, ["my.Open"]))
    assert access.caller_of("/my.Open/Get") is AllowedCaller.ANYBODY
    assert access.caller_of("/my.Closed/Get") is AllowedCaller.CLUSTER
