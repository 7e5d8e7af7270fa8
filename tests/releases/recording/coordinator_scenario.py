"""Generates the requests of operators, storage nodes and the planner for a coordinator recording. They are random but
mostly valid for the current state, so that every command takes effect many times.

The storage nodes are simulated: a shard's leader reports what the map asks of it, sooner or later, and what it reports
is all that the coordinators ever see of a shard.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

from tests.releases.recording.release_coordinators import (
    Coordinator,
    CoordinatorLog,
    Fields,
    Mark,
    Mutation,
    command_names,
    entry_of,
)

NODES = [f"node-{number}" for number in range(1, 9)]
ALIVE, DEAD = 1, 3
ACTIVE, AWAITED = 2, 3
SEQUENCE_BITS = 32
MARK_EVERY = 20
STEPS = 5_000
EXTRA_STEPS, EXTRA_SEEDS = 600, 200  # of short logs, for commands that had no effect in the long ones
CHANGES_MIN = 1
"""Of every command, by itself in its entry."""


class Cluster:
    """A coordinator, and everybody who talks to it."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.now_ms = 1_700_000_000_000
        self.replica = Coordinator()
        self.entries: list[bytes] = []
        self.marks: list[Mark] = []
        self.changes: Counter[str] = Counter()
        self._records: dict[str, list[Fields]] = {}  # as they are now

    def records(self, kind: str) -> list[Fields]:
        if kind not in self._records:
            self._records[kind] = self.replica.records(kind)
        return self._records[kind]

    def do(self, *mutations: Mutation) -> None:
        """One entry."""
        self.now_ms += self.random.choice((0, 1, 40, 900, 20_000, 120_000))
        before = self._sequence()
        payload = entry_of(self.now_ms, mutations)
        self.replica.apply([payload])
        self._records = {}
        self.entries.append(payload)
        if len(mutations) == 1:
            self.changes[mutations[0][0]] += self._sequence() > before
        if len(self.entries) % MARK_EVERY == 0:
            self.mark()

    def mark(self) -> None:
        self.marks.append(Mark(self.replica.index, self.replica.digest()))

    def _sequence(self) -> int:
        return sum(head["sequence"] for head in self.records("head"))

    # What there is to talk about

    def nodes(self, *statuses: int) -> list[str]:
        return [node["node_id"] for node in self.records("node/") if node["status"] in statuses or not statuses]

    def shards(self) -> list[Fields]:
        return self.records("shard/")

    def shard(self, fits: Callable[[Fields], Any] = bool) -> Fields:
        """Any of those that fit. IndexError if there is none."""
        return self.random.choice([shard for shard in self.shards() if fits(shard)])

    def table_of(self, shard: Fields) -> Fields:
        return next(table for table in self.records("table/") if id_of(table) == shard["table"])

    def job(self, *kinds: str) -> Fields:
        jobs = [job for job in self.records("job/") if job["status"] == "RUNNING"]
        return self.random.choice([job for job in jobs if job["kind"] in kinds or not kinds])

    def recoveries(self) -> Fields:
        return next(iter(self.records("roster")), {"seats": [], "unseen": [], "replaced": []})

    def a_few(self, names: list[str], count: int) -> list[str]:
        return self.random.sample(names, min(count, len(names)))


def id_of(table: Fields) -> str:
    kind = "g" if table.get("tags") else "t"
    return f"{kind}{table['number']}" if "number" in table else str(table["name"])


def on(shard: Fields) -> list[str]:
    """The nodes of its voters."""
    return [member["node_id"] for member in shard["members"]]


# --- each command, as the state would have it; IndexError or ValueError: there is no reason for it now ----------------


def found_cluster(cluster: Cluster) -> Fields:
    return {"cluster_id": cluster.random.choice(("one", "one", "another"))}


def register_node(cluster: Cluster) -> Fields:
    name = cluster.random.choice(NODES)
    return {"node_id": name, "address": f"{name}:{cluster.random.choice((7001, 7002))}", "zone": zone_of(cluster, name)}


def hello_node(cluster: Cluster) -> Fields:
    """Nodes that have been here say so; some were welcomed by coordinators that are lost."""
    random = cluster.random
    name = random.choice(NODES)
    known = next((node for node in cluster.records("node/") if node["node_id"] == name), None)
    number = known["node_num"] if known is not None else 0
    unseen = cluster.recoveries()["unseen"]
    if not number and unseen and random.random() < 0.5:
        number = random.choice(unseen)["first"] + random.randrange(5)
    return {
        "node_id": name,
        "address": f"{name}:7001",
        "zone": zone_of(cluster, name),
        "store_id": f"store-{name}" if random.random() < 0.95 else "another",
        "cluster_id": "one" if number else "",
        "node_num": number,
    }


def zone_of(cluster: Cluster, name: str) -> str:
    return "" if cluster.random.random() < 0.2 else "abc"[NODES.index(name) % 3]


def observe_nodes(cluster: Cluster) -> Fields:
    """Mostly all is well. Now and then most nodes go, and shards lose their quorum."""
    random = cluster.random
    dying = random.random()
    observed = cluster.a_few(cluster.nodes(), 7 if dying < 0.04 else 3)
    statuses = (DEAD,) if dying < 0.06 else (ALIVE, ALIVE, ALIVE, ALIVE, 2)
    return {
        "observations": [
            {"node_id": name, "status": random.choice(statuses), "silent_ms": 3_100, "limit_ms": 3_000}
            for name in observed
        ]
    }


def note_starts(cluster: Cluster) -> Fields:
    """Newer ones, mostly; some nodes are removed by then."""
    random = cluster.random
    number = len(cluster.entries) - random.choice((0, 0, 90))
    names = cluster.a_few(NODES, 3)
    return {"starts": [{"node_id": name, "number": max(1, number), "start_id": "a" * 32} for name in names]}


ARCHIVES = ("/backups/archive", "s3://bucket/folder")


def expect_archive(cluster: Cluster) -> Fields:
    random = cluster.random
    replaces = random.sample(ARCHIVES, random.choice((0, 0, 2)))
    return {"place": random.choice(ARCHIVES), "writer": random.choice(("db1:8089", "db2:8089")), "replaces": replaces}


def mark_archive_stopped(cluster: Cluster) -> Fields:
    return {"place": cluster.random.choice(ARCHIVES)}


def end_archives(cluster: Cluster) -> Fields:
    return {"places": [cluster.random.choice(ARCHIVES)]}


def set_sign_outs(cluster: Cluster) -> Fields:
    sessions = [{"session_id": "a" * 16, "started_ms": cluster.now_ms}]
    return {"sign_outs": {"sessions": sessions, "ended_until_ms": 1, "complete_from_ms": 2}}


def init_shards(cluster: Cluster) -> Fields:
    return {"num_shards": 3, "replication_factor": 3, "revision_base": 0}


def create_table(cluster: Cluster) -> Fields:
    """Few at a time: with many, shards would have no leader for long."""
    if len(cluster.records("table/")) > 2:
        raise ValueError("there are enough")
    name = cluster.random.choice(("orders", "lines", "default"))
    fields = {"name": name, "num_shards": 2, "replication_factor": 3, "token": cluster.random.choice(("", "once"))}
    return fields | ({"tags": True} if name == "lines" else {"grow": True, "leader_zone": "b"})


def drop_table(cluster: Cluster) -> Fields:
    return {"table_id": id_of(cluster.random.choice(cluster.records("table/")))}


def drop_lost_table(cluster: Cluster) -> Fields:
    return {**drop_table(cluster), "lost_after_ms": 0, "unsure": [], "lost": [], "avoid": []}


def stage_table(cluster: Cluster) -> Fields:
    """Beside a table, or for one that there is not."""
    names = [table["name"] for table in cluster.records("table/") if "/" not in table["name"]]
    name = cluster.random.choice([*names, "missing"])
    return {"name": name, "token": f"staged {len(cluster.entries)}", "revision_base": cluster.random.randrange(90_000)}


def staged(cluster: Cluster) -> Fields:
    return {
        "table_id": id_of(
            cluster.random.choice([record for record in cluster.records("table/") if "stands_for" in record])
        )
    }


def replace_table(cluster: Cluster) -> Fields:
    return staged(cluster)


def unstage_table(cluster: Cluster) -> Fields:
    return staged(cluster)


def set_table_options(cluster: Cluster) -> Fields:
    random = cluster.random
    return {
        "table_id": id_of(random.choice(cluster.records("table/"))),
        "read_only": random.choice((None, False, True)),
        "value_bytes_max": random.choice((None, 0, 1_000)),
        **random.choice(({}, {"moved_to": "three", "dated": True})),
        **({}, {"leader_zone": "a"}, {"leader_zone": ""})[len(cluster.entries) % 3],
    }


def index_spec(cluster: Cluster) -> Fields:
    field = {"path": "email", "type": 1, "default_part": cluster.random.choice(("", "s:none#"))}
    spec = {"name": cluster.random.choice(("a", "b")), "fields": [field], "unique": cluster.random.random() < 0.3}
    if not field["default_part"]:
        return spec
    return spec | {
        "fields": [field, {"path": "tags", "type": 10, "default_part": "", "is_list": True}],
        "strict": cluster.random.random() < 0.5,
        "extraction": 2,
    }


def create_index(cluster: Cluster) -> Fields:
    return {"table_id": id_of(cluster.random.choice(cluster.records("table/"))), "spec": index_spec(cluster)}


def drop_index(cluster: Cluster) -> Fields:
    table = cluster.random.choice([record for record in cluster.records("table/") if "indexes" in record])
    return {"table_id": id_of(table), "index_id": cluster.random.choice(table["indexes"])["id"]}


def declare_index(cluster: Cluster) -> Fields:
    return drop_index(cluster) | {"strict": cluster.random.random() < 0.5}


def finish_index(cluster: Cluster) -> Fields:
    outcomes = ({"error": ""}, {"error": "a and b are duplicates"}, {"error": "a is invalid", "error_kind": 1})
    return drop_index(cluster) | cluster.random.choices(outcomes, (4, 1, 1))[0]


def mirror_indexes(cluster: Cluster) -> Fields:
    return {"table_id": id_of(mirror(cluster)), "specs": cluster.random.choice(([], [index_spec(cluster)]))}


def a_credential(cluster: Cluster) -> str:
    return str(cluster.random.choice(cluster.records("credential/"))["name"])


def digest(cluster: Cluster) -> str:
    """Of a token; few, so that some come again."""
    return cluster.random.choice("0123456789abcdef") * 64


def create_credential(cluster: Cluster) -> Fields:
    name = cluster.random.choice(("billing", "search", "shop", "anonymous"))
    return {"name": name, "digest": cluster.random.choice(("", digest(cluster))), "by": "the admin key"}


def drop_credential(cluster: Cluster) -> Fields:
    return {"name": a_credential(cluster), "by": ""}


def rotate_credential(cluster: Cluster) -> Fields:
    keep_ms = cluster.random.choice((0, 60_000, 3_600_000))
    return {"name": a_credential(cluster), "digest": digest(cluster), "keep_ms": keep_ms, "by": "search"}


def bind_certificate(cluster: Cluster) -> Fields:
    return {"name": a_credential(cluster), "identity": cluster.random.choice(("CN=app", "urn:app")), "by": ""}


def unbind_certificate(cluster: Cluster) -> Fields:
    return bind_certificate(cluster)


def set_grant(cluster: Cluster) -> Fields:
    """Occasionally for anonymous clients, which closes tables."""
    random = cluster.random
    scope = random.choice(("*", "cluster", *(id_of(table) for table in cluster.records("table/"))))
    name = "anonymous" if random.random() < 0.3 else a_credential(cluster)
    limits = {field: random.choice((0, 0, 1_000)) for field in ("rate", "bytes", "keys")}
    return {"name": name, "scope": scope, "right": random.randrange(4), **limits, "by": ""}


def create_namespace(cluster: Cluster) -> Fields:
    owner = cluster.random.choice(("", "", a_credential(cluster)))
    return {"name": cluster.random.choice(("app", "jobs", "a/b")), "owner": owner}


def create_mirror(cluster: Cluster) -> Fields:
    """Few at a time. A namespace may exist, and becomes a mirror in place."""
    if len(cluster.records("table/")) > 3:
        raise ValueError("there are enough")
    name = cluster.random.choice(("mirrored", "ns/app"))
    source = {"cluster_id": "two", "source_id": "t10001" if name == "mirrored" else "t10002"}
    limit = cluster.random.choice(({}, {"anonymous": 1}, {"anonymous": 3}))
    return {**source, "name": name, "num_shards": 1, "replication_factor": 3, "avoid": [], **limit}


def mirror(cluster: Cluster) -> Fields:
    return cluster.random.choice([record for record in cluster.records("table/") if "mirror" in record])


def planned_mirror(cluster: Cluster) -> Fields:
    """One whose promotion waits for the last changes of its source."""
    mirrors = [record for record in cluster.records("table/") if "mirror" in record]
    return cluster.random.choice([record for record in mirrors if record["mirror"].get("promotion") == 1])


def limit_mirror(cluster: Cluster) -> Fields:
    return {"table_id": id_of(mirror(cluster)), "anonymous": cluster.random.randrange(4)}


def show_mirror(cluster: Cluster) -> Fields:
    hidden = [record for record in cluster.records("table/") if "mirror" in record and record.get("stands_for")]
    return {"table_id": id_of(cluster.random.choice(hidden or [mirror(cluster)]))}


def copy_mirror(cluster: Cluster) -> Fields:
    num_shards = cluster.random.choice((0, 0, 1, 2))
    wanted = {"table_id": id_of(mirror(cluster)), "source_id": "", "num_shards": num_shards, "known_copy": 0}
    return wanted | {flag: True for flag in ("guarded", "replaces", "notes_unguarded") if cluster.random.random() < 0.5}


def split_mirror(cluster: Cluster) -> Fields:
    found = mirror(cluster)
    return {"table_id": id_of(found), "num_shards": 2, "copy": found["mirror"]["copy"]}


def promote_mirror(cluster: Cluster) -> Fields:
    wanted: Fields = {"name": mirror(cluster)["name"], "unsafe": cluster.random.random() < 0.15}
    return {**wanted, "cancellable": True} if cluster.random.random() < 0.7 else wanted


def commit_mirror(cluster: Cluster) -> Fields:
    found = planned_mirror(cluster)
    dated = cluster.random.choice(({}, {"source_moved_at": 7}))
    return {"table_id": id_of(found), "began": found["mirror"].get("began", 0), **dated}


def rejoin_mirror(cluster: Cluster) -> Fields:
    """A table that has moved, or a mirror whose source is in another cluster now."""
    tables = [one for one in cluster.records("table/") if "mirror" in one or one.get("options", {}).get("moved_at")]
    found = cluster.random.choice(tables)
    source = {"cluster_id": "three", "source_id": id_of(found), "num_shards": found["num_shards"], "anonymous": None}
    return {
        "table_id": id_of(found),
        **source,
        "moved_at": found.get("options", {}).get("moved_at", 0),
        "confirmed": True,
    }


def cancel_mirror(cluster: Cluster) -> Fields:
    return {"table_id": id_of(planned_mirror(cluster))}


def drop_mirror(cluster: Cluster) -> Fields:
    found = mirror(cluster)
    return {
        "table_id": id_of(found),
        "cluster_id": found["mirror"]["cluster_id"],
        "source_id": found["mirror"]["table_id"],
    }


def finish_mirror(cluster: Cluster) -> Fields:
    return {"table_id": id_of(mirror(cluster))}


def identify_tables(cluster: Cluster) -> Fields:
    """Every command may have these two fields."""
    return {"seed": cluster.random.getrandbits(63), "group_min": 10 * len(cluster.entries)}


def finish_upgrade(cluster: Cluster) -> Fields:
    return {"level": cluster.random.randrange(34, 40)}


def note_source(cluster: Cluster) -> Fields:
    found = mirror(cluster)
    learnt = {"saved": True, "source_uid": cluster.random.choice((0, 77)), "rolled_back": cluster.random.random() < 0.3}
    return {
        "table_id": id_of(found),
        "copy": found["mirror"]["copy"],
        "replaced": cluster.random.random() < 0.5,
        **learnt,
    }


def set_aside_mirror(cluster: Cluster) -> Fields:
    return {**drop_mirror(cluster), "keep_ms": 600_000, "revision": 70}


def keep_rows(cluster: Cluster) -> Fields:
    if len(cluster.records("table/")) > 4:
        raise ValueError("there are enough")
    found = mirror(cluster)
    wanted = {"table_id": id_of(found), "copy": found["mirror"]["copy"], "keep_ms": 600_000, "avoid": []}
    return wanted | {"replaced": "replacing_copy" in found["mirror"]} | identify_tables(cluster)


def drop_kept(cluster: Cluster) -> Fields:
    return {"table_id": id_of(cluster.random.choice([table for table in cluster.records("table/") if "kept" in table]))}


def restore_kept(cluster: Cluster) -> Fields:
    return drop_kept(cluster) | {"name": cluster.random.choice(("orders", "restored", "ns/restored"))}


def set_node_status(cluster: Cluster) -> Fields:
    return {"node_id": cluster.random.choice(cluster.nodes()), "status": cluster.random.choice((ALIVE, ALIVE, 2, DEAD))}


def set_shard_replicas(cluster: Cluster) -> Fields:
    shard = cluster.shard()
    nodes = cluster.a_few(cluster.nodes(ALIVE), cluster.random.choice((2, 3, 3, 4)))
    return {"shard_id": shard["shard_id"], "replicas": nodes if cluster.random.random() < 0.8 else on(shard)}


def set_shard_leader(cluster: Cluster) -> Fields:
    shard = cluster.shard()
    return {
        "shard_id": shard["shard_id"],
        "epoch": shard["epoch"],
        "leader_node_id": cluster.random.choice(on(shard)),
    }


def report_shards(cluster: Cluster) -> Fields:
    """All that one node leads, or comes to lead."""
    numbers = {node["node_id"]: node["node_num"] for node in cluster.records("node/")}
    reporter = cluster.random.choice(cluster.nodes(ALIVE, 2))
    found = (report_of(cluster, shard, numbers[reporter]) for shard in cluster.shards())
    reports = [report for report in found if report is not None]
    if not reports:
        raise ValueError("it leads nothing")
    return {"node_id": reporter, "reports": reports}


def report_of(cluster: Cluster, shard: Fields, node_num: int) -> Fields | None:
    """What a shard's leader on this node says; None if there is none."""
    random = cluster.random
    epoch, term, conf_index = shard["epoch"], shard["leader_term"], shard["conf_index"]
    voters = [member["replica_id"] for member in shard["members"]]
    parent = next((other_shard for other_shard in cluster.shards() if other_shard["shard_id"] == shard["parent"]), None)
    if shard["phase"] == AWAITED and (parent is None or parent["shard_count"] != shard["shard_count"]):
        return None  # it is not created yet
    if shard["heir"] is not None:
        voters = [shard["heir"]["replica_id"]]
        epoch, term, conf_index = shard["heir"]["epoch_min"], shard["heir"]["term_min"] + 1, conf_index + 2
    elif shard["targets"] and random.random() < 0.5:
        voters = [target["replica_id"] for target in shard["targets"]]
        epoch, conf_index = epoch + 1, conf_index + random.randrange(1, 90)
    mine = [voter for voter in voters if voter >> SEQUENCE_BITS == node_num]
    leads = any(node["node_num"] == node_num and node["node_id"] == shard["leader"] for node in nodes_of(cluster))
    if not mine or not (leads or random.random() < 0.3):
        return None
    shard_count = counted(cluster, shard)
    if shard_count != shard["shard_count"]:
        epoch += 1
    sealed = shard["sealing"] and random.random() < 0.6
    last = {"revision": random.randrange(1, 9_000)} if sealed and cluster.table_of(shard).get("dropping") else {}
    return {
        **last,
        "shard_id": shard["shard_id"],
        "group_id": shard["group_id"],
        "epoch": epoch,
        "term": term if leads else term + random.randrange(1, 3),
        "leader_replica": mine[0],
        "voters": voters,
        "conf_index": conf_index,
        "moving": bool(shard["targets"]) and random.random() < 0.2,
        "shard_count": shard_count,
        "whole": random.random() < 0.6,
        "sealed": sealed,
        "caught_up": shard["order"] if random.random() < 0.6 else 0,
    }


def nodes_of(cluster: Cluster) -> list[Fields]:
    return cluster.records("node/")


def counted(cluster: Cluster, shard: Fields) -> int:
    """Of how many shards it says that it is one: another number once it has split, or has merged."""
    has: int = shard["shard_count"]
    if cluster.random.random() < 0.4:
        return has
    others = cluster.shards()
    created = [
        other["shard_count"] for other in others if other["parent"] == shard["shard_id"] and other["phase"] == AWAITED
    ]
    going = [other["sealing"] for other in others if other["into"] == shard["shard_id"]]
    if shard["order"] and going and all(going):
        return int(cluster.table_of(shard)["num_shards"])
    return max([has, *created])


def report_shard_leader(cluster: Cluster) -> Fields:
    shard = cluster.shard()
    return {
        "shard_id": shard["shard_id"],
        "epoch": shard["epoch"],
        "term": shard["leader_term"] + cluster.random.randrange(2),
        "leader_node_id": cluster.random.choice(on(shard)),
    }


def drain_node(cluster: Cluster) -> Fields:
    random = cluster.random
    return {
        "node_id": random.choice(cluster.nodes()),
        "draining": random.random() < 0.3,
        "remove": random.random() < 0.3,
    }


def remove_node(cluster: Cluster) -> Fields:
    """One that holds nothing, so that others are soon missing: not often."""
    held = {
        name
        for shard in cluster.shards()
        for name in (*on(shard), *(other_shard["node_id"] for other_shard in shard["targets"]))
    }
    empty = [name for name in cluster.nodes() if name not in held]
    if len(cluster.nodes()) < 6:
        raise ValueError("too few are left")
    return {"node_id": cluster.random.choice(empty)}


def set_replication_factor(cluster: Cluster) -> Fields:
    return {"replication_factor": cluster.random.choice((2, 3, 3, 4))}


def set_all_replication_factors(cluster: Cluster) -> Fields:
    return set_replication_factor(cluster)


def set_shard_count(cluster: Cluster) -> Fields:
    prepare = {"prepare": True} if cluster.random.random() < 0.7 else {}
    return {"table": "default", "num_shards": cluster.random.choice((2, 3, 4, 6)), **prepare}


def grow_table(cluster: Cluster) -> Fields:
    growing = [table for table in cluster.records("table/") if table.get("options", {}).get("grow")]
    table = cluster.random.choice([table for table in growing if table["num_shards"] < 4])
    return {"table_id": id_of(table), "from_shards": table["num_shards"], "factor": 2, "reason": "a shard is large"}


def switch_split(cluster: Cluster) -> Fields:
    return {"number": cluster.job("shard-count")["number"]}


def rebalance(cluster: Cluster) -> Fields:
    return {}


def move_replica(cluster: Cluster) -> Fields:
    shard = cluster.shard()
    others = [name for name in cluster.nodes(ALIVE) if name not in on(shard)]
    return {
        "shard_id": shard["shard_id"],
        "from_node_id": cluster.random.choice(on(shard)),
        "to_node_id": cluster.random.choice(others),
    }


def recover_shard(cluster: Cluster) -> Fields:
    """One whose quorum is on nodes that are dead, and that has a replica on another."""
    dead = set(cluster.nodes(DEAD))
    shard = cluster.shard(lambda one: 2 * len(dead & set(on(one))) >= len(on(one)) > len(dead & set(on(one))))
    survivor = cluster.random.choice([member for member in shard["members"] if member["node_id"] not in dead])
    return {
        "shard_id": shard["shard_id"],
        "epoch": shard["epoch"],
        "node_id": survivor["node_id"],
        "replica_id": survivor["replica_id"],
        "last_index": cluster.random.randrange(1, 5_000),
        "seen_term": max(1, shard["leader_term"]),
        "seen_epoch": shard["epoch"],
        "lost_after_ms": cluster.random.choice((0, 30_000)),
        "unsure": [],
    }


def cancel_move(cluster: Cluster) -> Fields:
    return {"shard_id": cluster.shard(lambda shard: shard["targets"] or shard["target_leader"])["shard_id"]}


def cancel_job(cluster: Cluster) -> Fields:
    return {"number": cluster.job()["number"]}


def end_job(cluster: Cluster) -> Fields:
    number = cluster.job()["number"]
    return {"number": number, "status": cluster.random.choice(("DONE", "DONE", "FAILED")), "outcome": "so it ended"}


def begin_copy(cluster: Cluster) -> Fields:
    """A restore as long as there are no shards, or beside them."""
    directory = f"/backups/{cluster.random.randrange(9)}"
    if cluster.shards() and cluster.random.random() < 0.3:
        return {"restore": True, "directory": directory, "beside": True}
    return {"restore": not cluster.shards(), "directory": directory}


def begin_compaction(cluster: Cluster) -> Fields:
    return {"steps": cluster.random.randrange(1, 20)}


def report_copy(cluster: Cluster) -> Fields:
    job = cluster.job("backup", "restore", "compaction")
    return {"number": job["number"], "steps": 12, "left": cluster.random.randrange(13)}


def create_for_restore(cluster: Cluster) -> Fields:
    number = cluster.job("restore")["number"]
    return {"number": number, "num_shards": 4, "replication_factor": 3, "revision_base": 70_000}


def create_tables_for_restore(cluster: Cluster) -> Fields:
    tables: list[Fields] = [{"name": name, "num_shards": 1, "replication_factor": 3} for name in ("saved", "kept")]
    tables[1]["tags"] = True
    return {"number": cluster.job("restore")["number"], "tables": tables, "revision_base": 80_000}


def hold_default(cluster: Cluster) -> Fields:
    return {"number": cluster.job("restore")["number"]}


def restore_tables(cluster: Cluster) -> Fields:
    """One that is open to all, one that is not, and sometimes `default`, whose shards may have to make way."""
    names = ["copied", "closed", *(["default"] if cluster.random.random() < 0.5 else [])]
    tables: list[Fields] = [
        {
            "name": name,
            "num_shards": cluster.random.choice((1, 2, 5)),
            "replication_factor": 3,
            "saved_name": name,
            "source_id": "default" if name == "copied" else "",
            "grants": [{"credential": "anonymous", "right": 1, "rate": 5, "bytes": 0, "keys": 0}]
            if name == "closed"
            else None,
            "tags": False,
            "read_only": name == "closed",
            **({"leader_zone": "c", "indexes": [index_spec(cluster)]} if name == "copied" else {}),
            "value_bytes_max": 0,
        }
        for name in names
    ]
    backup = {"number": cluster.job("restore")["number"], "backup": "of monday", "directory": "monday"}
    return {**backup, "tables": tables, "revision_base": 90_000}


def finish_restore(cluster: Cluster) -> Fields:
    return {"number": cluster.job("restore")["number"], "outcome": "it has all rows"}


def abandon_restore(cluster: Cluster) -> Fields:
    return {
        "tables": [
            id_of(cluster.random.choice([record for record in cluster.records("table/") if "restoring" in record]))
        ]
    }


def end_copy(cluster: Cluster) -> Fields:
    return {**report_copy(cluster), "failed": cluster.random.random() < 0.3, "outcome": "that is all"}


def move_shard(cluster: Cluster) -> Fields:
    """One node for another, one more, or one less, for the reason that there is."""
    random = cluster.random
    shard = cluster.shard(lambda one: not one["targets"] and one["phase"] == ACTIVE)
    nodes = {node["node_id"]: node for node in nodes_of(cluster)}
    others = [name for name in cluster.nodes(ALIVE) if name not in on(shard)]
    replicas_wanted = cluster.table_of(shard)["replication_factor"]
    dead = [name for name in on(shard) if nodes[name]["status"] == DEAD]
    draining = [name for name in on(shard) if nodes[name]["draining"]]
    if len(on(shard)) < replicas_wanted:
        purpose, leaving, coming = "missing", "", random.choice(others)
    elif len(on(shard)) > replicas_wanted:
        purpose, leaving, coming = "surplus", random.choice(on(shard)), ""
    elif dead or draining:
        purpose = "dead" if dead else "drain"
        leaving, coming = random.choice(dead or draining), random.choice(others)
    else:
        purpose, leaving, coming = random.choice(("zones", "balance")), random.choice(on(shard)), random.choice(others)
    return {
        "shard_id": shard["shard_id"],
        "epoch": shard["epoch"],
        "nodes": [name for name in (*on(shard), coming) if name and name != leaving],
        "purpose": purpose,
        "reason": f"it is better so ({purpose})",
    }


def hand_over(cluster: Cluster) -> Fields:
    shard = cluster.shard(lambda one: not one["targets"] and not one["target_leader"])
    others = [name for name in on(shard) if name != shard["leader"]]
    return {
        "shard_id": shard["shard_id"],
        "epoch": shard["epoch"],
        "leader_node_id": cluster.random.choice(others),
        "reason": "it leads too few",
    }


def give_up(cluster: Cluster) -> Fields:
    shard = cluster.shard(lambda one: one["targets"] or one["target_leader"])
    return {
        "shard_id": shard["shard_id"],
        "targets": [target["replica_id"] for target in shard["targets"]],
        "target_leader": shard["target_leader"],
        "reason": "it comes to nothing",
    }


def set_notes(cluster: Cluster) -> Fields:
    random = cluster.random
    standing = [
        {"kind": random.choice(("slow", "full")), "subject": name, "text": f"it is so ({random.randrange(3)})"}
        for name in cluster.a_few(NODES, 2)
    ]
    over = [f"{note['kind']}/{note['subject']}" for note in cluster.records("note/")]
    return {"standing": standing, "over": cluster.a_few(over, 3)}


def recover_coordinators(cluster: Cluster) -> Fields:
    version = next(head["map_version"] for head in cluster.records("head"))
    return {
        "node_id": "coordinator-2",
        "node_num": number_of(cluster, 2),
        "store_id": "store-coordinator-2",
        "last_index": cluster.replica.index,
        "gone": ["coordinator-1"],
        "given_up": ["coordinator-3"],
        "seen_map_version": version + cluster.random.randrange(3),
        **({"roster": roster_of(cluster)} if roster_of(cluster)["version"] else {}),
    }


def number_of(cluster: Cluster, place: int) -> int:
    """The number of the coordinator that has this place."""
    seats = [seat["node_num"] for seat in cluster.recoveries()["seats"] if seat["node_id"] == f"coordinator-{place}"]
    return seats[0] if seats else place


def replace_coordinator(cluster: Cluster) -> Fields:
    place = cluster.random.randrange(1, 4)
    return {"node_id": f"coordinator-{place}", "place": place, "node_num": number_of(cluster, place)}


def admit_coordinator(cluster: Cluster) -> Fields:
    place = cluster.random.randrange(1, 4)
    store = f"store-{len(cluster.entries)}"
    return {"node_id": f"coordinator-{place}", "place": place, "store_id": store}


def roster_of(cluster: Cluster) -> Fields:
    founders = [{"node_id": f"coordinator-{place}", "address": f"c{place}:9001", "place": place} for place in (1, 2, 3)]
    return cluster.recoveries().get("roster", {"version": 0, "members": founders})


def begin_roster_change(cluster: Cluster) -> Fields:
    """From three coordinators to five, or back."""
    roster = roster_of(cluster)
    members = roster["members"]
    added = [{"node_id": f"coordinator-{place}", "place": place} for place in (4, 5) if place > len(members)]
    return {
        "version": roster["version"],
        "members": members,
        "target": [*members[:3], *(member | {"address": f"c{member['place']}:9001"} for member in added)],
        "newcomers": [member | {"store_id": f"store-{len(cluster.entries)}"} for member in added],
    }


def end_roster_change(cluster: Cluster) -> Fields:
    return {"version": roster_of(cluster)["version"], "cancelled": cluster.random.random() < 0.3}


OFTEN = {
    report_shards: 60, observe_nodes: 14, hello_node: 6, end_job: 5, end_copy: 5, create_tables_for_restore: 20,
    switch_split: 6, grow_table: 8, finish_index: 4, drop_index: 2, end_roster_change: 3,
    remove_node: 4, hold_default: 6, restore_tables: 16, finish_restore: 8, abandon_restore: 8, begin_copy: 4,
    recover_shard: 2, create_mirror: 12, show_mirror: 8, copy_mirror: 4, promote_mirror: 10, commit_mirror: 12,
    cancel_mirror: 14, drop_mirror: 3, finish_mirror: 10, limit_mirror: 6, create_table: 16, rejoin_mirror: 3,
    set_aside_mirror: 3, keep_rows: 3, drop_kept: 4, declare_index: 4,
}  # fmt: skip
SELDOM = {recover_coordinators: 0.4, drain_node: 0.7}
ASKED: list[Callable[[Cluster], Fields]] = [
    found_cluster, register_node, hello_node, observe_nodes, init_shards, set_node_status, set_shard_replicas,
    set_shard_leader, report_shards, report_shard_leader, drain_node, remove_node, set_replication_factor,
    set_shard_count, switch_split, rebalance, move_replica, recover_shard, cancel_move, cancel_job, end_job, begin_copy,
    begin_compaction, report_copy, create_for_restore, end_copy, move_shard, hand_over, give_up, set_notes,
    recover_coordinators, replace_coordinator, admit_coordinator, create_table, drop_table, create_tables_for_restore,
    set_table_options, stage_table, replace_table, unstage_table, create_credential, drop_credential, drop_lost_table,
    rotate_credential, set_grant, create_namespace, hold_default, restore_tables, finish_restore, abandon_restore,
    note_starts, create_mirror, show_mirror, copy_mirror, promote_mirror, commit_mirror, cancel_mirror, drop_mirror,
    finish_mirror, limit_mirror, rejoin_mirror, split_mirror, grow_table, create_index, drop_index, finish_index,
    mirror_indexes, expect_archive, mark_archive_stopped, end_archives, begin_roster_change, end_roster_change,
    set_all_replication_factors, identify_tables, note_source, set_aside_mirror, keep_rows, drop_kept, restore_kept,
    finish_upgrade, declare_index, set_sign_outs, bind_certificate, unbind_certificate,
]  # fmt: skip
WEIGHTS = [{**OFTEN, **SELDOM}.get(request, 1.0) for request in ASKED]


def name_of(asked: Callable[[Cluster], Fields]) -> str:
    return f"{asked.__name__}.1"


def founded(cluster: Cluster, *, restored: bool) -> None:
    """Five nodes, and shards on them."""
    cluster.do((name_of(found_cluster), {"cluster_id": "one"}))
    for name in NODES[:5]:
        whereabouts = {"address": f"{name}:7001", "zone": "abc"[NODES.index(name) % 3]}
        introduced = {"node_id": name, **whereabouts, "store_id": f"store-{name}", "cluster_id": "", "node_num": 0}
        cluster.do((name_of(hello_node), introduced))
    reports = [{"node_id": name, "status": ALIVE, "silent_ms": 0, "limit_ms": 0} for name in NODES[:5]]
    cluster.do((name_of(observe_nodes), {"observations": reports}))
    first = [begin_copy, create_for_restore, report_copy, end_copy] if restored else [init_shards]
    for request in first:
        cluster.do((name_of(request), request(cluster)))


def record_log(seed: int, steps: int, *, restored: bool) -> Cluster:
    """Run a new cluster until its log has `steps` entries."""
    cluster = Cluster(seed)
    founded(cluster, restored=restored)
    while len(cluster.entries) < steps:
        mutations = []
        for choice in cluster.random.choices(ASKED, WEIGHTS, k=cluster.random.choice((1, 1, 1, 1, 4))):
            try:
                fields = choice(cluster)
            except (IndexError, ValueError):
                continue
            by = {"author": "credential ann"} if len(cluster.entries) % 3 == 0 else {}
            coded = {"coded": True} if len(cluster.entries) % 2 == 0 else {}
            mutations.append((name_of(choice), fields | by | coded))
        if mutations:
            cluster.do(*mutations)
    cluster.mark()
    return cluster


def record_coordinators() -> dict[str, CoordinatorLog]:
    """ValueError if the release knows a command that changes nothing in them."""
    changes: Counter[str] = Counter()
    logs = {}
    for seed, (name, restored) in enumerate({"founded": False, "restored": True}.items()):
        cluster = record_log(seed, STEPS, restored=restored)
        changes += cluster.changes
        logs[name] = CoordinatorLog(cluster.entries, cluster.marks)
    for seed in range(len(logs), EXTRA_SEEDS):
        missing = sorted(name for name in command_names() if changes[name] < CHANGES_MIN)
        if not missing:
            return logs
        cluster = record_log(seed, EXTRA_STEPS, restored=False)
        if any(cluster.changes[name] for name in missing):
            changes += cluster.changes
            logs[f"seed-{seed}"] = CoordinatorLog(cluster.entries, cluster.marks)
    raise ValueError(f"these commands never took effect: {', '.join(missing)}")
