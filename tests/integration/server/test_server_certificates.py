"""The certificates that `flotta server` issues, for itself and for clients."""

from __future__ import annotations

import json
import os
import subprocess
from datetime import UTC, datetime

import pytest
from flotta_runtime.errors import StartupError
from flotta_server import certificates
from flotta_server.data_directory import DataDirectory
from flotta_server.records import CertificateFiles, Keyring

from tests.harness.waiting import wait_until
from tests.integration.server.loopback_machine import FLOTTA, TIMEOUT_S, LoopbackMachine


def own_files(machine):
    directory = DataDirectory(machine.data)
    return CertificateFiles(cert=directory.certificate, key=directory.certificate, ca=directory.ca)


@pytest.fixture(scope="module")
def machine(tmp_path_factory, request):
    """It was off for longer than its certificate lasts."""
    machine = LoopbackMachine(tmp_path_factory.mktemp("server"), 1)
    request.addfinalizer(machine.kill)
    machine.output("server", "--init", *machine.flags, "--extra-name", "public", "--shards", "1", "--setup-only")
    directory = DataDirectory(machine.data)
    ca = Keyring.read(directory.keyring).current.ca
    long_ago = datetime.now(UTC) - 2 * certificates.LIFETIME
    directory.certificate.write_bytes(certificates.issue(ca, [machine.host, "public"], long_ago))
    with pytest.raises(StartupError, match="expired"):
        certificates.check_supplied(own_files(machine), machine.host)
    machine.start()
    machine.wait_until_running()
    return machine


def test_expired_certificate_is_replaced_at_the_start(machine):
    certificates.check_supplied(own_files(machine), "public")
    machine.output("put", "key", "value")
    wait_until(lambda: machine.run("status").returncode == 0, "the cluster is healthy", TIMEOUT_S)


def test_issued_certificate_replaces_a_token_until_it_is_unbound(machine, tmp_path):
    pem = tmp_path / "billing.pem"
    issue = ("server", "certificate", "billing", "--out", pem)
    assert "there is no credential" in machine.output(*issue, code=1)
    assert not pem.exists()
    machine.output("credential", "create", "billing")
    machine.output("credential", "grant", "billing", "write", "--table", "default")
    identity = json.loads(machine.output(*issue, "--json"))["identity"]
    assert pem.stat().st_mode & 0o077 == 0
    assert "already exists" in machine.output(*issue, code=1)
    assert f"billing has the certificate {identity}" in machine.output("credential", "list")
    with pytest.raises(StartupError, match="purpose"):
        certificates.check_supplied(CertificateFiles(cert=pem, key=pem, ca=machine.data / "ca.pem"), machine.host)

    def put():
        url = f"flottas://{machine.host}:{machine.port}?ca={machine.data}/ca.pem&cert={pem}&key={pem}"
        environ = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "FLOTTA_URL": url}
        command = [*FLOTTA, "put", "key", "value"]
        return subprocess.run(command, env=environ, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)

    wait_until(lambda: put().returncode == 0, "the certificate is accepted", TIMEOUT_S)
    machine.output("credential", "unbind", "billing", identity)
    wait_until(lambda: "needs a token" in put().stderr, "the certificate is refused", TIMEOUT_S)
