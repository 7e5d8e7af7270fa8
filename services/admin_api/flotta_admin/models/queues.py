"""The JSON of queue statistics."""

from __future__ import annotations

from pydantic import Field

from flotta_admin.models.base import Answer


class QueueSummary(Answer):
    """The jobs and consumers of a queue."""

    name: str = Field(description="The queue's name.")
    ready: int = Field(description="Jobs that wait for a consumer, including due ones and those of expired consumers.")
    delayed: int = Field(description="Jobs that wait for a delay or a retry.")
    running: int = Field(description="Jobs that live consumers hold.")
    dead: int = Field(description="Jobs that have failed permanently.")
    consumers: int = Field(description="Consumers with a lease.")
    oldest_ready_ms: int = Field(description="How long the oldest ready job has waited; 0 without one.")
    partial: bool = Field(description="Whether the numbers are lower bounds, because counting stopped early.")


class QueuePage(Answer):
    """One page of a table's queues."""

    queues: list[QueueSummary] = Field(description="Queues that have jobs or consumers.")
    next_page: str = Field(description="Pass this as `page` to continue; empty on the last page.")
