"""Short commands and scripts, whose cost is their start. They have the same size at every scale."""

from __future__ import annotations

from collections.abc import Callable

from bench.features.cases import Cases, EtcdCases, FlottaCases, RedisCases, expect

KEY = "motto"
VALUE = "festina-lente"


def _start(cases: Cases, run: Callable[..., str], *words: str, prints: str) -> None:
    with cases.timed(1, "run"):
        output = run(*words)
    expect(prints if prints in output else output, prints)


class OnFlotta(FlottaCases):
    def _start(self, run: Callable[..., str], *words: str, prints: str = VALUE) -> None:
        self.client.put(KEY, VALUE)
        _start(self, run, *words, prints=prints)

    def time_script(self) -> None:
        self._start(self.python, "-c", f"import flotta; print(flotta.Client().get({KEY!r}).value)")

    def time_get(self) -> None:
        self._start(self.flotta, "get", KEY)

    def time_put(self) -> None:
        self._start(self.flotta, "put", KEY, "changed", prints="")
        expect([entry and entry.value for entry in self.client.get_many([KEY])], [b"changed"])

    def time_scan(self) -> None:
        self._start(self.flotta, "scan", "--limit=10")

    def time_status(self) -> None:
        self._start(self.flotta, "status", prints="node")

    def time_help(self) -> None:
        self._start(self.flotta, "--help", prints="backup")


class OnEtcd(EtcdCases):
    def _etcdctl(self, *words: str) -> str:
        return self.command("etcdctl", f"--endpoints={self.server.address}", *words)

    def _start(self, *words: str, prints: str = VALUE) -> None:
        self._etcdctl("put", KEY, VALUE)
        _start(self, self._etcdctl, *words, prints=prints)

    def time_get(self) -> None:
        self._start("get", KEY)

    def time_put(self) -> None:
        self._start("put", KEY, "changed", prints="OK")

    def time_scan(self) -> None:
        self._start("get", "--prefix", "", "--limit=10")

    def time_status(self) -> None:
        self._start("endpoint", "status", prints=self.server.address)

    def time_help(self) -> None:
        self._start("--help", prints="snapshot")


class OnRedis(RedisCases):
    def time_script(self) -> None:
        self.redis.set(KEY, VALUE)
        script = f"import redis; print(redis.from_url({self.server.address!r}).get({KEY!r}))"
        _start(self, self.python, "-c", script, prints=VALUE)


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "etcd": OnEtcd, "Redis": OnRedis}
