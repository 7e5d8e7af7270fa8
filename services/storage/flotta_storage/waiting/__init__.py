"""Each shard's queue of requests that wait for locks and reservations."""
