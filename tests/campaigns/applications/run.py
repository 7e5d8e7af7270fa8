"""Runs real applications with the settings of docs/how-to/migrate: `make applications-test`.

Each has a module `run_<name>.py` with `REQUIREMENTS`, which are installed with a wheel of the SDK under
build/applications, and `async def run(deployment) -> str`, which returns what it measured.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib
import shutil
import sys
import traceback
from pathlib import Path

from scripts.test_frameworks import build_wheel
from tests.campaigns.applications.deployment import BUILD, HERE, Deployment
from tests.harness.cluster.process_cluster import running


async def run_application(name: str, wheel: Path) -> str:
    module = importlib.import_module(f"tests.campaigns.applications.run_{name}")
    folder = BUILD / name / "cluster"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    async with running(folder, coordinators=1, nodes=3, shards=1, gateways=2) as cluster:
        with Deployment(name, cluster) as deployment:
            deployment.install(wheel, module.REQUIREMENTS)
            return await module.run(deployment)


def main() -> int:
    known = sorted(path.stem.removeprefix("run_") for path in HERE.glob("run_*.py"))
    parser = argparse.ArgumentParser(description="Run real applications on a cluster whose leaders are killed.")
    parser.add_argument("--only", default="", help=f"some of {','.join(known)}")
    only = parser.parse_args().only
    names = only.split(",") if only else known
    if unknown := sorted(set(names) - set(known)):
        parser.error(f"unknown application {unknown[0]}; known are {', '.join(known)}")
    wheel = build_wheel()
    status = 0
    for name in names:
        try:
            print(f"{name} passed: {asyncio.run(run_application(name, wheel))}", flush=True)
        except Exception:
            traceback.print_exc()
            print(f"{name} FAILED; its logs are in {BUILD / name}")
            print(f"reproduce with: make applications-test ONLY={name}", flush=True)
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
