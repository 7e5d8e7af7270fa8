"""Watches: clients receive each change of a table's keys.

- `shard_feed.py` decides which watcher gets which change of a shard, `prefixes.py` finds the watchers of a key,
  `batches.py` selects their rows, and `messages.py` makes the messages. They do no I/O.
- `feeds.py` asks storage nodes for the changes.
- `delivery.py` sends them. Watchers that would exceed a limit wait in `backpressure.py`.
- `watch_service.py` opens, checks and ends watches.
"""
