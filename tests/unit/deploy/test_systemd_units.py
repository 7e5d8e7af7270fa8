"""The commands of docs/how-to/deploy/separate-services.md install units that systemd accepts, and settings that the
services accept.

They run as written, on a private copy of /etc and /usr/local/bin.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.harness.docs.guides import steps
from tests.harness.processes import forks

ROOT = Path(__file__).resolve().parents[3]
UNITS = ROOT / "deploy" / "systemd"
SECTIONS = ("install", "configure-the-command-line", "enable-tls", "start", "working-with-the-units")
SERVICES = ("coordinator", "storage", "gateway", "admin")
TEMPLATES = ("storage@", "gateway@")
EXPOSURE_MAX = 16
"""Tenths: what `systemd-analyze security` calls OK ends at 45."""


def commands() -> str:
    """Those of the page, without the ones that talk to a running systemd."""
    blocks = [step.script for section in SECTIONS for step in steps(f"deploy/separate-services#{section}")]
    lines = "".join(blocks).replace("flotta-tls/", "flotta-ca/db1/").replace("rm -r flotta-tls\n", "").splitlines(True)
    return "".join(line for line in lines if not line.startswith("systemctl "))


@pytest.mark.system
def test_documented_install_gives_valid_units_and_settings(tmp_path: Path) -> None:
    script = f"""
        set -e
        mount -t tmpfs none {tmp_path}
        for dir in /etc /usr/local/bin; do
            mkdir -p {tmp_path}/upper$dir {tmp_path}/work$dir
            mount -t overlay -o lowerdir=$dir,upperdir={tmp_path}/upper$dir,workdir={tmp_path}/work$dir none $dir
        done
        mount -t tmpfs none /opt
        ln -s {shlex.quote(sys.prefix)} /opt/flotta
        export HOME={tmp_path}
        cd
        ln -s {ROOT}/deploy deploy
        {{ {commands()} }} >/dev/null 2>errors || {{ cat errors >&2; exit 1; }}
        cd /etc/systemd/system
        find . -path './flotta-*/*' >&2  # a drop-in would also change an operator's own flotta-backup.service
        systemd-analyze verify ./flotta-*.service
        systemd-analyze security --offline=yes --threshold={EXPOSURE_MAX} ./flotta-*.service >/dev/null
        setpriv --reuid flotta --regid flotta --clear-groups cat /etc/flotta/* >/dev/null
        for service in {" ".join(SERVICES)}; do
            /opt/flotta/bin/flotta-$service --config /etc/flotta/$service.toml --print-config
        done
        for template in {" ".join(TEMPLATES)}; do
            $(sed -n 's/%H/db1/g; s/%i/8002/g; s/^ExecStart=//p' flotta-$template.service) --print-config
        done
    """
    command = ["unshare", "--mount", "bash", "-c", script]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    for setting in (
        'node_id = "coordinator-1"  # /etc/flotta/coordinator.toml',
        "memory_bytes = 4294967296  # /etc/flotta/storage.toml",
        'advertise = "db1:7000"  # /etc/flotta/gateway.toml',
        'node_id = "db1-8002"  # flag --node-id',
        "shared_port = 7000  # /etc/flotta/gateway@.toml",
        'backup_dir = "/var/lib/flotta/backups"  # /etc/flotta/admin.toml',
    ):
        assert setting in done.stdout


def test_the_units_differ_only_in_their_program_and_folder() -> None:
    own = ("Description=", "ExecStart=", "StateDirectory=", "InaccessiblePaths=")
    units = [(UNITS / f"flotta-{name}.service").read_text().splitlines() for name in (*SERVICES, *TEMPLATES)]
    assert len({tuple(line for line in lines if not line.startswith(own)) for lines in units}) == 1
    assert not [path for path in UNITS.iterdir() if path.is_dir()]  # drop-ins


def test_each_service_may_write_where_its_settings_say() -> None:
    for name, setting in (("coordinator", "data_dir"), ("storage", "data_dir"), ("admin", "backup_dir")):
        (folder,) = re.findall(r"^StateDirectory=(.*)$", (UNITS / f"flotta-{name}.service").read_text(), re.MULTILINE)
        assert f'{setting} = "/var/lib/{folder}"' in (UNITS / f"{name}.toml").read_text()
    template = (UNITS / "flotta-storage@.service").read_text()
    assert " --data-dir /var/lib/flotta/node-%i\nStateDirectory=flotta/node-%i\n" in template


def test_server_unit_does_not_require_its_mount() -> None:
    """systemd does not restart a unit whose dependency failed, and each of these settings adds one on the mount."""
    unit = (UNITS / "flotta-server.service").read_text()
    assert not re.findall(r"^(StateDirectory|WorkingDirectory|RequiresMountsFor|Requires)=", unit, re.MULTILINE)


def test_setting_appended_to_a_file_is_at_the_top_level() -> None:
    files = sorted(UNITS.glob("*.toml"))
    assert files
    assert [file.name for file in files if "added" not in tomllib.loads(f"{file.read_text()}added = 1")] == []


def test_bad_setting_exits_with_a_code_that_prevents_restart(tmp_path: Path) -> None:
    file = tmp_path / "gateway.toml"
    file.write_text((UNITS / "gateway.toml").read_text().replace("coordinators", "cordinators"))
    done = forks.run(forks.SERVICES, forks.EXECUTABLES["flotta-gateway"], ["--config", str(file)], os.environ)
    assert "unknown key 'cordinators'; did you mean 'coordinators'?" in done.errors
    assert f"\nRestartPreventExitStatus={done.code}\n" in (UNITS / "flotta-gateway.service").read_text()
