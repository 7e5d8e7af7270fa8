"""A queue with many jobs, through the SDK. PostgreSQL claims jobs with `SKIP LOCKED`, and has no leases."""

from __future__ import annotations

from abc import ABC, abstractmethod

from flotta import Consumer, Queue

from bench.features.cases import TIMEOUT_S, Cases, FlottaCases, PostgresCases, expect

USUAL_JOBS = 10_000
LONE_TAKES = 50  # at every scale, so growth shows the cost of the backlog
TAKEN_JOBS = 100
GROUP = "customer-7"


class Queues(Cases, ABC):
    _backlog = 0

    @abstractmethod
    def reset(self) -> None:
        """Start with an empty queue."""

    @abstractmethod
    def enqueue(self, bodies: list[bytes], group: str) -> None: ...

    @abstractmethod
    def finish(self, count: int) -> int:
        """Take up to so many jobs, and acknowledge them. Returns their number."""

    @abstractmethod
    def ready(self) -> int: ...

    @abstractmethod
    def purge(self, group: str) -> int: ...

    @property
    def jobs(self) -> int:
        return self.inputs.size(USUAL_JOBS)

    def _add(self, count: int, group: str = "") -> None:
        body = self.inputs.value()
        for batch in self.inputs.batches(range(count)):
            self.enqueue([body] * len(batch), group)

    def _refill(self) -> None:
        """The cases share one backlog, since filling it takes most of their time."""
        if not self._backlog:
            self.reset()
        self._add(self.jobs - self._backlog)
        self._backlog = self.jobs

    def time_put_many(self) -> None:
        self.reset()
        with self.timed(self.jobs, "jobs"):
            self._add(self.jobs)
        self._backlog = self.jobs
        expect(self.ready(), self.jobs)

    def time_stats(self) -> None:
        self._refill()
        expect(self.finish(1), 1)  # so that no remembered count is valid
        self._backlog -= 1
        with self.timed(self.jobs, "jobs"):
            ready = self.ready()
        expect(ready, self._backlog)

    def time_take(self) -> None:
        self._refill()
        takes = min(LONE_TAKES, self.jobs)
        with self.timed(takes, f"of {self.jobs:,} jobs"):
            finished = sum(self.finish(1) for _ in range(takes))
        self._backlog -= finished
        expect(finished, takes)

    def time_purge_group(self) -> None:
        self._refill()
        count = self.inputs.size(USUAL_JOBS // 10)
        self._add(count, GROUP)
        with self.timed(count, "jobs"):
            purged = self.purge(GROUP)
        expect((purged, self.ready()), (count, self.jobs))

    def time_drain(self) -> None:
        self._refill()
        with self.timed(self.jobs, "jobs"):
            while self._backlog and (finished := self.finish(TAKEN_JOBS)):
                self._backlog -= finished
        expect((self._backlog, self.ready()), (0, 0))


class OnFlotta(Queues, FlottaCases):
    _queue: Queue[bytes]
    _consumer: Consumer[bytes] | None = None

    def reset(self) -> None:
        if self._consumer is not None:
            self._consumer.close()
        self._queue = self.client.queue("work", table=self.new_table("jobs", tags=True))
        self._consumer = self.resources.enter_context(self._queue.consume())

    def enqueue(self, bodies: list[bytes], group: str) -> None:
        self._queue.put_many(bodies, group=group)

    def finish(self, count: int) -> int:
        assert self._consumer is not None
        jobs = self._consumer.take(count, timeout_ms=TIMEOUT_S * 1000)
        return len(jobs) - len(self._consumer.ack(jobs))

    def ready(self) -> int:
        stats = self._queue.stats()
        expect(stats.partial, False)
        return stats.ready

    def purge(self, group: str) -> int:
        return self._queue.purge(group=group)


class OnPostgres(Queues, PostgresCases):
    def reset(self) -> None:
        columns = "id bigserial PRIMARY KEY, running bool DEFAULT false, job_group text, body bytea"
        self.new_table("jobs", columns)
        self.sql.execute("CREATE INDEX ON jobs (id) WHERE NOT running")
        self.sql.execute("CREATE INDEX ON jobs (job_group) WHERE job_group <> ''")

    def enqueue(self, bodies: list[bytes], group: str) -> None:
        self.sql.execute("INSERT INTO jobs (job_group, body) SELECT %s, unnest(%b::bytea[])", [group, bodies])

    def _refill(self) -> None:
        super()._refill()
        self.sql.execute("VACUUM ANALYZE jobs")

    def finish(self, count: int) -> int:
        oldest = f"SELECT id FROM jobs WHERE NOT running ORDER BY id LIMIT {count} FOR UPDATE SKIP LOCKED"
        claim = f"UPDATE jobs SET running = true WHERE id = ANY(ARRAY({oldest})) RETURNING id, body"
        ids = [job_id for job_id, _ in self.sql.execute(claim, binary=True)]
        return int(self.sql.execute("DELETE FROM jobs WHERE id = ANY(%b::bigint[])", [ids]).rowcount)

    def ready(self) -> int:
        return int(dict(self.sql.execute("SELECT running, count(*) FROM jobs GROUP BY 1").fetchall()).get(False, 0))

    def purge(self, group: str) -> int:
        return int(self.sql.execute("DELETE FROM jobs WHERE job_group = %s AND job_group <> ''", [group]).rowcount)


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "PostgreSQL": OnPostgres}
