"""Keeps pickles of earlier releases loadable; the code is in `flotta._core.queues.queue_spec`."""

from flotta._core.queues.queue_spec import QueueSpec

__all__ = ["QueueSpec"]
