"""The units of deploy/systemd run under systemd with all their restrictions: programs write and read, a backup
succeeds, and restarted services resume.

systemd runs in a container that has only /usr of this machine, and no network. The units have a private /tmp
and no /home, so the sources are mounted below /opt, wherever the checkout is.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.harness.docs.guides import steps

ROOT = Path(__file__).resolve().parents[3]
UNITS = ROOT / "deploy" / "systemd"
SOURCES = ("clients", "libs", "services")
IMPORT_PATH = ":".join(
    f"/opt/sources/{folder.relative_to(ROOT)}"
    for name in SOURCES
    for folder in (ROOT / name).iterdir()
    if folder.is_dir()
)
PYTHON = f"""#!/bin/sh
export LD_LIBRARY_PATH=/opt/python/lib PYTHONDONTWRITEBYTECODE=1 PYTHONPATH={IMPORT_PATH}:/opt/packages
exec /opt/python/bin/python{sys.version_info.major}.{sys.version_info.minor} -S -m %s "$@"
"""
(START_INSTANCES,) = steps("deploy/separate-services#use-all-cores-of-a-large-machine")
FEWER_INSTANCES = START_INSTANCES.replace("{8001..8004}", "8002").replace("7003", "7002")
CHECK = f"""#!/bin/bash -ex
export FLOTTA_ADMIN=http://127.0.0.1:8089 FLOTTA_ADMIN_API_KEY_FILE=/etc/flotta/admin-key FLOTTA_GATEWAY=127.0.0.1:7000
/opt/flotta/bin/bootstrap --admin $FLOTTA_ADMIN --nodes 1 --shards 2 --rf 1
/opt/flotta/bin/flotta put --timeout 30s a b
systemctl restart flotta-storage flotta-coordinator
/opt/flotta/bin/flotta get --timeout 30s a
/opt/flotta/bin/flotta backup first --wait --timeout 30s
systemctl stop flotta-gateway
{FEWER_INSTANCES.script.strip()} --runtime  # the folder of the units is read-only
for port in 7001 7002; do FLOTTA_GATEWAY=127.0.0.1:$port /opt/flotta/bin/flotta put --timeout 30s a shared; done
systemctl stop flotta-gateway@7001
/opt/flotta/bin/flotta get --timeout 30s a
until /opt/flotta/bin/flotta may-restart "machine:$(uname -n)" | grep "covers .*$(uname -n)-8002"; do sleep 1; done
ls /var/lib/flotta/backups
"""
CHECK_UNIT = """[Unit]
Wants=flotta-coordinator.service flotta-storage.service flotta-gateway.service flotta-admin.service
SuccessAction=exit-force
FailureAction=exit-force
[Service]
Type=oneshot
TimeoutStartSec=200
ExecStart=/opt/flotta/bin/check
StandardOutput=append:/result/printed
StandardError=append:/result/printed
ExecStopPost=sh -c "journalctl --unit 'flotta-*' >/result/journal"
"""


def on_this_machine(settings: str) -> str:
    """For a cluster of one machine."""
    settings = re.sub(r'"db[23]:\d+"(, )?|^peers\.coordinator-[23] = .*$', "", settings, flags=re.MULTILINE)
    settings = "allow_plaintext = true\n" + settings  # the container has no network
    if "shared_port" in settings or ":7000" in settings:
        settings = "allow_anonymous = true\n" + settings
    return settings.replace("db1:", "127.0.0.1:").replace("4GiB", "256MiB")


def install(folder: Path) -> dict[Path, str]:
    """What the container sees, and where."""
    programs, settings, units = folder / "programs", folder / "settings", folder / "units"
    (programs / "bin").mkdir(parents=True)
    services = {f"flotta-{name}": f"flotta_{name}" for name in ("coordinator", "storage", "gateway", "admin")}
    for name, module in {**services, "flotta": "flotta", "bootstrap": "flotta_admin.bootstrap"}.items():
        (programs / "bin" / name).write_text(PYTHON % module)
    (programs / "bin" / "check").write_text(CHECK)
    for program in (programs / "bin").iterdir():
        program.chmod(0o755)
    settings.mkdir()
    for file in UNITS.glob("*.toml"):
        (settings / file.name).write_text(on_this_machine(file.read_text()))
    for name in ("token", "admin-key"):
        (settings / name).write_text("of-this-test")
    shutil.copytree(UNITS, units)
    (units / "check.service").write_text(CHECK_UNIT)
    user = folder / "user.conf"
    user.write_text("u flotta - - /var/lib/flotta\n")
    hosts = folder / "hosts"
    hosts.write_text(f"127.0.0.1 localhost flotta-{os.getpid()}\n")  # template units advertise the host name
    return {
        hosts: "/etc/hosts",
        **{ROOT / name: f"/opt/sources/{name}" for name in SOURCES},
        Path(sysconfig.get_path("purelib")): "/opt/packages",
        Path(sys.base_prefix): "/opt/python",
        programs: "/opt/flotta",
        settings: "/etc/flotta",
        units: "/etc/systemd/system",
        user: "/etc/sysusers.d/flotta.conf",
    }


def end(container: subprocess.Popen[bytes]) -> None:
    """Kill what is left of it. systemd is its only child."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for child in Path(f"/proc/{container.pid}/task/{container.pid}/children").read_text().split():
            os.kill(int(child), signal.SIGKILL)
    container.kill()
    container.wait()


@pytest.mark.system
def test_the_units_run_a_cluster(tmp_path: Path) -> None:
    result = tmp_path / "result"
    result.mkdir()
    seen = [f"--bind-ro={path}:{place}" for path, place in install(tmp_path).items()]
    command = [
        *("systemd-nspawn", "--directory=/", "--volatile=yes", "--register=no", "--keep-unit", "--private-network"),
        *("--console=pipe", f"--machine=flotta-{os.getpid()}", *seen, f"--bind={result}:/result"),
        *("--boot", "systemd.unit=check.service"),
    ]
    with (tmp_path / "log").open("wb") as log:
        container = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
    try:
        code = container.wait(220)
    finally:
        end(container)
    printed = "\n".join(path.read_text() for path in (tmp_path / "log", *sorted(result.iterdir())))
    assert code == 0, printed
    assert "\nb\n" in printed and "\nshared\n" in printed and printed.rstrip().endswith("first"), printed
    START_INSTANCES.record()
