"""The module of the shop's `flotta worker` processes, which ship the wholesalers' orders."""

import asyncio
import os
from functools import partial
from pathlib import Path

from flotta import AsyncClient

from tests.campaigns.endurance.shop_rows import FREIGHT, LEDGER, QUEUES
from tests.campaigns.endurance.shop_traffic import record_shipment

WORK_S = 0.15  # long enough for a signal to arrive

client = AsyncClient()


def note_start(job):
    with Path(os.environ["FREIGHT_STARTS"]).open("a") as file:
        file.write(f"{os.getppid()} {os.getpid()} {job.attempt}\n")


@client.queue(FREIGHT, list, table=QUEUES).handler(concurrency=2)
async def ship(job):
    note_start(job)
    await asyncio.sleep(WORK_S)
    await client.table(LEDGER).transact(partial(record_shipment, job))
