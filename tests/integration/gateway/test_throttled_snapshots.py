"""Snapshots under a credential's rate limit: each opener of a shared cut counts, and closing is always allowed."""

import asyncio
from collections import Counter

import grpc.aio
from flotta_proto.flotta.txn_pb2 import CloseRequest, OpenRequest
from flotta_proto.flotta.txn_pb2_grpc import SnapshotsStub
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.harness.cluster.whole_cluster import running
from tests.harness.waiting import until

RATE = 3
OPENERS = 200  # far more than the limit lets pass within their timeout


async def test_throttled_client_opens_few_snapshots_and_closes_all(tmp_path):
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(2, 1)
        views = cluster.nodes["node-1"].handler.parts["views"]
        grant = {"table": "default", "right": "read", "rate": RATE}
        token = (await cluster.web.post("/admin/credentials", json={"name": "reports"})).json()["token"]
        (await cluster.web.post("/admin/credentials/reports/grants", json=grant)).raise_for_status()
        options = {"metadata": [("authorization", f"Bearer {token}")], "timeout": 20}
        async with grpc.aio.insecure_channel(f"127.0.0.1:{cluster.gateway.port}") as channel:
            stub = SnapshotsStub(channel)
            opened = []

            async def is_throttled():
                responses = await asyncio.gather(*(stub.Open(OpenRequest(), **options) for _ in range(OPENERS)))
                opened.extend(response.snapshot for response in responses if response.status.code == Status.OK)
                codes = Counter(response.status.code for response in responses)
                return 0 < codes[Status.OK] < OPENERS / 2 < codes[Status.RATE_LIMITED]

            await until(is_throttled)  # the gateway learns of the grant
            assert len(views) > 0
            await asyncio.gather(*(stub.Close(CloseRequest(snapshot=snapshot), **options) for snapshot in opened))
            await until(lambda: len(views) == 0)
