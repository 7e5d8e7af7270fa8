"""Three hosts in network namespaces on one bridge, with packet filters.

The program itself is the client host. It is the init of its own PID, mount and network namespaces, so no packet can
leave them, and the kernel removes all processes, devices and rules when it exits, even after SIGKILL.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Literal

HOSTS = (1, 2, 3)
CLIENT = 100
NAMESPACES = Path("/run/netns")
FOLDER_VARIABLE = "SANDBOX_FOLDER"


def ip_of(host: int) -> str:
    return f"10.77.0.{host}"


def ipv6_of(host: int) -> str:
    return f"fd77::{host}"


def on_host(host: int) -> list[str]:
    """The prefix of a command that runs there."""
    return [] if host == CLIENT else ["nsenter", f"--net={NAMESPACES}/host{host}"]


def enter_sandbox(*programs: str) -> Path:
    """Runs this program again in new namespaces, and exits with its status. In there, returns a temporary directory."""
    if _is_in_sandbox():
        NAMESPACES.mkdir(exist_ok=True)
        _run(f"mount -t tmpfs hosts {NAMESPACES}")
        _run("ip link set lo up")
        return Path(os.environ[FOLDER_VARIABLE])
    if os.geteuid() != 0:
        raise SystemExit("error: network namespaces need root")
    if missing := [name for name in ("ip", "nft", *programs) if not shutil.which(name)]:
        raise SystemExit(f"error: not installed: {', '.join(missing)}; run scripts/setup_network.sh --systemd")
    unshare = "setpriv --pdeathsig KILL unshare --net --mount --pid --kill-child --mount-proc"
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))  # so that the directory is removed
    with tempfile.TemporaryDirectory(prefix="flotta-hosts-", ignore_cleanup_errors=True) as folder:
        command = [*unshare.split(), sys.executable, "-u", *sys.orig_argv[1:]]
        raise SystemExit(subprocess.call(command, env=environment | {FOLDER_VARIABLE: folder}))


def _is_in_sandbox() -> bool:
    return os.getpid() == 1 and FOLDER_VARIABLE in os.environ


def _run(command: str, host: int = CLIENT, text: str = "") -> str:
    if not _is_in_sandbox():
        raise RuntimeError("call enter_sandbox() first, or this would change the machine's own network")
    return subprocess.check_output([*on_host(host), *command.split()], input=text, text=True, timeout=30)


def nft(arguments: str, host: int, text: str = "") -> str:
    return _run(f"nft {arguments}", host, text)


def create_hosts(hosts: Iterable[int] = HOSTS, *, ipv6: bool = False) -> None:
    """With `ipv6`, they get IPv6 addresses instead."""

    def address(host: int) -> str:
        return f"{ipv6_of(host)}/64 nodad" if ipv6 else f"{ip_of(host)}/24"

    # Without an address of its own, a bridge takes that of a port, and changes it with its ports.
    _run("ip link add lan address 02:00:00:00:00:01 up type bridge")
    _run(f"ip address add {address(CLIENT)} dev lan")
    for host in hosts:
        _run(f"ip netns add host{host}")
        _run(f"ip link add port{host} master lan up type veth peer name eth0 netns host{host}")
        _run("ip -batch -", host, f"link set lo up\nlink set eth0 up\naddress add {address(host)} dev eth0\n")


def set_link(host: int, state: Literal["up", "down"]) -> None:
    _run(f"ip link set port{host} {state}")


def between(host: int, *others: int, match: str = "") -> dict[int, str]:
    """Rules for `dropping`: both directions between a host and the others."""
    return {host: f"{sent_by(*others)} {match}"} | dict.fromkeys(others, f"{sent_by(host)} {match}")


def sent_by(*hosts: int) -> str:
    return f"ip saddr {{ {', '.join(map(ip_of, hosts))} }}"


def peers_of(host: int) -> list[int]:
    return [other for other in HOSTS if other != host]


@contextmanager
def dropping(rules: Mapping[int, str]) -> Iterator[None]:
    """Each host drops the incoming packets that match its nftables expression. A filter at the sender would not be
    silent: its TCP would get an error. Raises RuntimeError if no packet matched."""
    with ExitStack() as undo:
        for host, match in rules.items():
            chain = f"chain input {{ type filter hook input priority 0; {match} counter drop; }}"
            _run("nft -f -", host, f"table ip fault {{\n{chain}\n}}\n")
            undo.callback(_run, "nft delete table ip fault", host)
        yield
        if not any(re.search("counter packets [1-9]", _run("nft list table ip fault", host)) for host in rules):
            raise RuntimeError(f"no packet matched {rules}")
