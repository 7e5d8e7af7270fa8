"""The Go and Node.js examples run as their README says: against `flotta server`, with a least-privilege token."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack

import grpc
import pytest
from flotta_proto.flotta.jobs_pb2 import EnqueueRequest
from flotta_proto.flotta.jobs_pb2_grpc import JobsStub

from tests.harness.cluster.process_cluster import ROOT
from tests.harness.waiting import wait_until
from tests.integration.server.loopback_machine import TIMEOUT_S, LoopbackMachine

BUILD_SECONDS = 600
README = (ROOT / "examples/grpc/README.md").read_text()
SETUP, WORKER, GO, NODE = re.findall(r"(?ms)^```sh\n(.*?)^```", README)
pytestmark = [pytest.mark.system, pytest.mark.timeout(BUILD_SECONDS + 3 * TIMEOUT_S)]


class Shop:
    """A copy of the examples, with a server, its tables and a worker."""

    def __init__(self, folder, cleanup):
        for name in ("proto", "examples/grpc"):
            shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns("node_modules"))
        self.folder = folder / "examples/grpc"
        for program, module in (("flotta", "flotta"), ("protoc", "grpc_tools.protoc")):
            (folder / program).write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m {module} "$@"\n')
            (folder / program).chmod(0o755)
        environ = {name: value for name, value in os.environ.items() if not name.startswith("FLOTTA_")}
        environ["PATH"] = f"{folder}:{environ['PATH']}"
        self.server = LoopbackMachine(folder, 0)
        cleanup.callback(self.server.kill)
        self.server.start("--init", *self.server.flags, "--shards", "1")
        self.server.wait_until_running()
        self.environ = environ | {"FLOTTA_DATA": str(self.server.data)}
        self.run(SETUP)
        self.token = (self.folder / "shop-token").read_text().strip()
        self.environ = environ | {
            "GATEWAY": f"{self.server.host}:{self.server.port}",
            "CA_FILE": str(self.server.data / "ca.pem"),
            "FLOTTA_TOKEN": self.token,
        }
        worker = ["bash", "-c", f"exec env {WORKER}"]
        self.worker = cleanup.enter_context(subprocess.Popen(worker, cwd=self.folder, env=self.environ))
        cleanup.callback(self.worker.terminate)

    def run(self, script, *, fails=False):
        command = ["bash", "-e", "-c", script]
        ended = subprocess.run(
            command, cwd=self.folder, env=self.environ, capture_output=True, text=True, timeout=BUILD_SECONDS
        )
        assert bool(ended.returncode) == fails, ended.stdout + ended.stderr
        return ended.stderr if fails else ended.stdout


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with ExitStack() as cleanup:
        yield Shop(tmp_path_factory.mktemp("shop"), cleanup)


def test_bodies_that_do_not_fit_fail_only_their_own_jobs(shop):
    tls = grpc.ssl_channel_credentials((shop.server.data / "ca.pem").read_bytes())
    bad_bodies = [b"", b"\xff\x00", b'{"order": "one"}', b"[" * 200_000, b'{"order": %b}' % (b"9" * 5_000)]
    with grpc.secure_channel(shop.environ["GATEWAY"], tls) as channel:
        for body in [*bad_bodies, b'{"order": 3}']:
            request = EnqueueRequest(job={"queue": "receipts", "body": body, "attempts_max": 1})
            response = JobsStub(channel).Enqueue(request, TIMEOUT_S, [("authorization", f"Bearer {shop.token}")])
            assert response.job_id, response.status
    with shop.server.client(shop.token) as client:
        wait_until(lambda: client.table("orders").get("receipt:3"), "the last job is done", TIMEOUT_S)
        wait_until(lambda: len(client.queue("receipts").dead()) == len(bad_bodies), "the others are dead", TIMEOUT_S)
        assert {job.error.partition(":")[0] for job in client.queue("receipts").dead()} == {"flotta.errors.DecodeError"}
    assert shop.worker.poll() is None


@pytest.mark.parametrize(("script", "source"), [(GO, "go/main.go"), (NODE, "node/main.js")], ids=["go", "node"])
def test_example_runs_and_the_worker_completes_its_job(shop, script, source):
    assert len((shop.folder / source).read_text().splitlines()) < 150
    first, *_, last = script.splitlines()
    key = f"order:{last.split()[-1]}"
    output = shop.run(script)
    printed = re.search(rf'created {key}\nenqueued (\w+)\n((?:paid .*\n)+)receipt {{"job": "(\w+)"}}\n\Z', output)
    assert printed, output
    assert printed[1] == printed[3]
    assert f"paid {key}\n" in printed[2]
    assert "rejected: ALREADY_EXISTS" in shop.run(f"{first}\n{last}", fails=True)
