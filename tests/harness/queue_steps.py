"""Transaction steps that write the rows of the queue `mail` without the SDK."""

from flotta_cluster.queue_rows import QueueKeys, new_job_id
from flotta_proto.flotta.queues_pb2 import Marker

MAIL = QueueKeys("mail")


def job(number, priority=0):
    return new_job_id(priority, number, 0, "0" * 14)


def put(key, value=b"", ttl_ms=0):
    return {"put": {"key": key, "value": value, "ttl_ms": ttl_ms}}


def delete(key):
    return {"delete": {"key": key}}


def marker(**fields):
    return Marker(**{"attempts_max": 3, **fields}).SerializeToString()


def enqueue(*job_ids, body=b"body", keys=MAIL, **fields):
    place = keys.waiting if fields.get("delay_ms") else keys.ready
    return [step for one in job_ids for step in (put(keys.body(one), body), put(place(one), marker(**fields)))]


def lease(consumer, ttl_ms=600_000, keys=MAIL):
    return put(keys.lease(consumer), ttl_ms=ttl_ms)
