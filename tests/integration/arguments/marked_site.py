"""A cluster in which each row and job has a mark, such as `mark1`, so that a test sees what a call has done."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import flotta
from flotta import primatomic

from tests.harness.cluster.whole_cluster import KEY, running_in_thread
from tests.integration.arguments.effects import Effect, Rows

YEARLY = "0 0 1 1 *"
TABLES = ("default", "rows", "queues")


class Site:
    def __init__(
        self, client: flotta.Client, spaces: primatomic.Client, variables: dict[str, str], closed_address: str
    ) -> None:
        self.closed_address = closed_address  # it refuses connections
        self.client = client
        self.spaces = spaces
        self.variables = variables  # they name this cluster, for the command line
        self.rows = client.table(client.create_table("rows", tags=True).name)
        self.mail = client.queue("mail")
        self.rows.create_index("name", [flotta.IndexField("name", str)], strict=False)
        self.rows.create_index("size", [flotta.IndexField("name", str), flotta.IndexField("size", int)], strict=False)
        with self.rows.watch("mark2") as watch:
            self.watch_token = watch.token
        for mark in ("mark1", "mark2", "mark3"):
            self.rows.put(mark, json.dumps({"name": mark}))
        client.put("mark2", "mark4")
        self._add_jobs()
        spaces.create_namespace("space")
        spaces.allocate_memory("space", "region", 15)
        spaces.create_lock("space", "lock")
        spaces.create_rw_lock("space", "rw")
        self._fill_namespace()
        self._stored = {name: self._read(name) for name in TABLES}

    def undo(self, effect: Effect, *, with_namespace: bool = False) -> None:
        """Add all changes of rows and jobs to `effect`, and undo them."""
        for name in TABLES:
            before = self._stored[name]
            if (after := self._read(name)) != before:
                effect.add_changes(name, before, after)
                self.client.table(name).delete_many(after.keys() - before.keys())
                self.client.table(name).put_many(
                    {key: row.value for key, row in before.items() if after.get(key) != row}
                )
                self._stored[name] = self._read(name)
        if with_namespace:
            keys = set(self.spaces.list_keys("space"))
            effect.facts |= {f"deletes {mark}" for mark in {"mark21", "mark31"} - keys}
            effect.amounts["writes in the namespace"] = len(added := keys - {"mark21", "mark31"})
            for key in added:
                self.spaces.delete_key("space", key)
            self._fill_namespace()

    def _add_jobs(self) -> None:
        self.dead_id, _ = self.mail.put_many(["mark5", "mark6"])
        with self.mail.consume() as consumer:
            consumer.bury(consumer.take(2))
        self.ready_id, *_ = self.mail.put_many(["mark7", "mark8", "mark9"])
        self.mail.schedule("yearly", YEARLY, "mark10")
        self.client.queue("mark11").put("mark12")

    def _fill_namespace(self) -> None:
        for mark in ("mark21", "mark31"):
            self.spaces.put_key("space", mark, mark)
        self.spaces.write_memory("space", "region", 0, "mark1mark2mark3")

    def _read(self, table: str) -> Rows:
        return {row.key: row for row in self.client.table(table).scan()}


@contextmanager
def marked_site(folder: Path) -> Iterator[Site]:
    with running_in_thread(folder, nodes=1, backup_dir=folder / "backups") as (loop, whole):
        loop.run(whole.create(1, 1))
        assert whole.gateway is not None
        gateway = f"127.0.0.1:{whole.gateway.port}"
        variables = {
            "FLOTTA_GATEWAY": gateway,
            "FLOTTA_COORDINATORS": whole.coordinator,
            "FLOTTA_ADMIN": f"http://127.0.0.1:{whole.admin.port}",
            "FLOTTA_ADMIN_API_KEY": KEY,
        }
        with (
            flotta.Client(gateway, timeout_ms=20_000) as client,
            primatomic.Client(gateway, timeout_ms=20_000) as spaces,
            socket.socket() as closed,
        ):
            closed.bind(("127.0.0.1", 0))
            yield Site(client, spaces, variables, f"127.0.0.1:{closed.getsockname()[1]}")
