"""Durable queues, whose jobs are ordinary rows (`flotta_cluster.queue_rows`).

A *take* is a consumer's request for jobs. It passes through these modules:

1. `take_requests` admits it at the shard's leader, and `queue_rounds` keeps it waiting.
2. `take_plan` chooses its jobs, within the limits of `throttle`, after `group_plan` has handed over groups.
3. `take_moves` expresses that as a log entry, `take_command` encodes it, and every replica applies it.

Transactions across shards can lock a queue's rows. The shard's *ledger* lists their prepared *parts*, each under its
*vote*, the revision of its prepare (`core/ledger.py`).
"""
