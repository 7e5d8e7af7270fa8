"""The JSON of upgrades."""

from __future__ import annotations

from pydantic import Field

from flotta_admin.models.base import Answer


class FinishedUpgrade(Answer):
    """The result of finishing an upgrade."""

    level: int = Field(description="The release level that the cluster uses now.")
    previous_level: int = Field(description="The one that it used before. Equal if there was nothing to finish.")
    unconfirmed: list[str] = Field(
        description="Coordinators and storage nodes that have not recorded the level yet, usually because they are "
        "down. They must start with the new release."
    )
