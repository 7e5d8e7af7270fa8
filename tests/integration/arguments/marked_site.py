"""A cluster in which each row and job has a mark, such as `mark1`, so that a test sees what a call shows or deletes."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import flotta
from flotta import primatomic

from tests.harness.cluster.whole_cluster import KEY, running_in_thread

YEARLY = "0 0 1 1 *"
_MARK = re.compile(r"mark\d+")


def marks_in(text: str) -> set[str]:
    return set(_MARK.findall(text))


class Site:
    def __init__(self, client: flotta.Client, spaces: primatomic.Client, variables: dict[str, str]) -> None:
        self.client = client
        self.spaces = spaces
        self.variables = variables  # they name this cluster, for the command line
        self.rows = client.table(client.create_table("rows", tags=True).name)
        self.mail = client.queue("mail")
        self.rows.create_index("name", [flotta.IndexField("name", str)])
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
        self._stored = self._read()

    def restore(self) -> set[str]:
        """Undo all changes of rows and jobs, and return the marks that were gone."""
        deleted = set()
        for name, rows in self._read().items():
            stored = self._stored[name]
            if rows != stored:
                deleted |= marks_in(repr(stored)) - marks_in(repr(rows))
                self.client.table(name).delete_many(rows.keys() - stored.keys())
                self.client.table(name).put_many(stored)
        return deleted

    def restore_namespace(self) -> set[str]:
        deleted = {"mark21", "mark31"} - set(self.spaces.list_keys("space"))
        self._fill_namespace()
        return deleted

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

    def _read(self) -> dict[str, dict[bytes, bytes]]:
        names = ("default", "rows", "queues")
        return {name: {row.key: row.value for row in self.client.table(name).scan()} for name in names}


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
        ):
            yield Site(client, spaces, variables)
