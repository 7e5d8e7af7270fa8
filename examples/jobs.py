"""A job queue. A worker leases a job; if the worker stalls or dies, another one gets the job.

Each lease has a fencing token, which is higher than all earlier ones. A worker whose lease expired while it was
paused cannot finish the job. Other systems can check the token and reject that worker too.
"""

import time

from flotta_embedded import CommandTxn, Database, Registry

queue = Registry()


def _next(txn: CommandTxn, name: bytes) -> int:
    number = int(txn.table("counters").get(name) or 0) + 1
    txn.table("counters").put(name, b"%d" % number)
    return number


@queue.command("add")
def add(txn: CommandTxn, work: bytes) -> int:
    number = _next(txn, b"jobs")
    txn.table("jobs").put(b"%012d" % number, work)
    return number


@queue.command("lease")
def lease(txn: CommandTxn, for_ms: int) -> dict[str, object] | None:
    """Lease the oldest job that has no valid lease."""
    for key, work in txn.table("jobs").scan():
        held = txn.table("leases").get(key)
        if held is None or int(held.split()[1]) <= txn.now_ms:
            token = _next(txn, b"tokens")
            txn.table("leases").put(key, b"%d %d" % (token, txn.now_ms + for_ms))
            return {"job": key, "work": work, "token": token}
    return None


@queue.command("finish")
def finish(txn: CommandTxn, job: bytes, token: int) -> bool:
    """Delete a finished job. Returns False if the lease has expired and another worker has the job."""
    held = txn.table("leases").get(job)
    if held is None or int(held.split()[0]) != token:
        return False
    txn.table("leases").delete(job)
    return txn.table("jobs").delete(job)


def main() -> None:
    with Database("data/jobs", registry=queue) as db:
        for work in (b"paint the fence", b"feed the cat"):
            db.command("add", work)
        slow = db.command("lease", 50)
        time.sleep(0.1)  # the worker is paused for too long
        quick = db.command("lease", 60_000)
        print("both have", quick["work"].decode(), "with the tokens", slow["token"], "and", quick["token"])
        print("the slow worker finishes:", db.command("finish", slow["job"], slow["token"]))
        print("the quick worker finishes:", db.command("finish", quick["job"], quick["token"]))


if __name__ == "__main__":
    main()
