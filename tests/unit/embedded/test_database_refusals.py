"""Calls that an embedded database refuses without changing anything, and the protection of its port."""

import pytest
from flotta_embedded import CannotStart, CommandError, Database, Registry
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


def test_only_services_that_are_declared_open_need_no_token():
    services = [(print, None, "my.Open"), (print, None, "my.Closed")]
    access = Access("token", rules=access_rules(services, ["my.Open"]))
    assert access.caller_of("/my.Open/Get") is AllowedCaller.ANYBODY
    assert access.caller_of("/my.Closed/Get") is AllowedCaller.CLUSTER
