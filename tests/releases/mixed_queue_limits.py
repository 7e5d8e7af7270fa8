"""Consumers of another release obey a queue's pause and limits, and servers that would ignore them are refused.

.venv/bin/python tests/releases/mixed_queue_limits.py /path/to/a/checkout/of/the/other/release
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from flotta import Client, UpgradeRequiredError

POLL = """
import sys
from flotta import Client
with Client(sys.argv[1], timeout_ms=60_000) as client:
    queue = client.queue("limited")
    queue.stats()
    with queue.consume() as consumer:
        held = []
        while jobs := consumer.take(10, timeout_ms=0):
            held += jobs
        consumer.ack(held)
print(len(held))
"""


@contextmanager
def dev_server(python: Path, data: Path) -> Iterator[str]:
    """Yields the address of its gateway."""
    ports = ("--gateway-port", "0", "--admin-port", "0", "--regatta-port", "0")
    command = [python.with_name("flotta"), "dev", "--data", data, "--shards", "1", *ports]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
        try:
            if not any(line.startswith(b"Stop it") for line in server.stdout):
                raise RuntimeError(f"the server of {python} does not start")
            yield json.loads((data / "endpoints.json").read_text())["gateway"]
        finally:
            server.terminate()


def check_consumers(address: str, python: Path) -> None:
    def expect(jobs: int, setting: str) -> None:
        held = int(subprocess.run([python, "-c", POLL, address], check=True, stdout=subprocess.PIPE).stdout)
        if held != jobs:
            raise RuntimeError(f"{setting}: the other release's consumer got {held} jobs instead of {jobs}")
        print(f"{setting}: the other release's consumer got {held} jobs", flush=True)

    with Client(address, timeout_ms=60_000) as client:
        queue = client.queue("limited")
        queue.put_many([b""] * 20)
        queue.pause()
        expect(0, "paused")
        queue.limit(rate="5/h", running=3)
        queue.resume()
        expect(3, "3 at once")
        expect(2, "the rest of 5/h")
        queue.limit(rate=None, running=None)
        expect(15, "no limits")


def check_refusal(address: str) -> None:
    with Client(address, timeout_ms=60_000) as client:
        try:
            client.queue("limited").pause()
        except UpgradeRequiredError as error:
            print(f"the other release's server is refused: {error}")
        else:
            raise RuntimeError("a pause was stored at a server that ignores it")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="a checkout of the other release")
    other = parser.parse_args().other.resolve()
    if not (other / "proto/flotta/queues.proto").exists():
        print("the other release has no queues")
        return
    python = other / ".venv/bin/python"
    with tempfile.TemporaryDirectory() as folder:
        with dev_server(Path(sys.executable), Path(folder) / "this") as address:
            check_consumers(address, python)
        if not (other / "proto/flotta/queue_limits.proto").exists():
            with dev_server(python, Path(folder) / "other") as address:
                check_refusal(address)


if __name__ == "__main__":
    main()
