"""The JSON of /admin/actuator, in the shapes of Spring's actuator."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from flotta_admin.models.base import Answer


class ActuatorHealth(Answer):
    """Whether this service can reach a coordinator leader."""

    status: Literal["UP", "DOWN"] = Field(description="UP if a coordinator leader is reachable.")


class AppInfo(Answer):
    """This program."""

    name: str = Field(description="The name of the service.")
    version: str = Field(description="The version of Flotta.")


class ActuatorInfo(Answer):
    """About this service."""

    app: AppInfo = Field(description="Name and version of this service.")


class MetricNames(Answer):
    """The names of this service's metrics."""

    names: list[str] = Field(description="Names for /admin/actuator/metrics/{name}.")


class Measurement(Answer):
    """One measurement of a metric."""

    statistic: str = Field(description="The statistic: VALUE, COUNT or TOTAL.")
    value: float = Field(description="The value, summed over all tags.")


class MetricTag(Answer):
    """One label of a metric."""

    tag: str = Field(description="The label's name.")
    values: list[str] = Field(description="The values it has.")


class MetricDetail(Answer):
    """One metric. KvDB's clients expect these names in camelCase."""

    name: str = Field(description="The metric's name.")
    description: str = Field(description="What it counts.")
    baseUnit: str | None = Field(description="Its unit, when it has one.")
    measurements: list[Measurement] = Field(description="Its measurements.")
    availableTags: list[MetricTag] = Field(description="Its labels.")
