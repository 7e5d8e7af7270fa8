"""The JSON of the statistics and limits of queues."""

from __future__ import annotations

from pydantic import Field, StrictBool, StrictInt, StrictStr

from flotta_admin.models.base import Answer, Request


class QueueSettings(Answer):
    """The pause and the limits of a queue."""

    name: str = Field(description="The queue's name.")
    paused: bool = Field(description="Whether consumers get no jobs.")
    rate_jobs: int = Field(description="The most jobs that consumers get in any `rate_ms`; 0: no limit.")
    rate_ms: int = Field(description="The period of the rate; 0 without one.")
    running_max: int = Field(description="The most jobs that consumers hold at once; 0: no limit.")


class QueueSettingsRequest(Request):
    """The settings to change. One that is left out stays as it is."""

    paused: StrictBool = Field(False, description="Whether consumers get no jobs.")
    rate: StrictStr | None = Field(None, description="Jobs per period, such as `10/s` or `5/10m`; null: no limit.")
    running: StrictInt | None = Field(None, description="The most jobs that consumers hold at once; null: no limit.")


class QueueSummary(QueueSettings):
    """The jobs, consumers and settings of a queue."""

    ready: int = Field(description="Jobs that wait for a consumer, including due ones and those of expired consumers.")
    delayed: int = Field(description="Jobs that wait for a delay or a retry.")
    blocked: int = Field(description="Jobs that wait for an earlier job of their group.")
    running: int = Field(description="Jobs that live consumers hold.")
    dead: int = Field(description="Jobs that have failed permanently.")
    schedules: int = Field(description="Schedules that add jobs.")
    consumers: int = Field(description="Consumers with a lease.")
    oldest_ready_ms: int = Field(description="How long the oldest ready job has waited; 0 without one.")
    partial: bool = Field(description="Whether the numbers are lower bounds, because counting stopped early.")
    table: str = Field(description="The table that has the queue.")


class QueuePage(Answer):
    """One page of queues."""

    queues: list[QueueSummary] = Field(description="Queues that have jobs, consumers, limits or schedules.")
    tables_hidden: bool = Field(description="With `all_tables`: whether the caller may not read some tables.")
    next_page: str = Field(description="Pass this as `page` to continue; empty on the last page.")
