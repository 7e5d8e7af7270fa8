"""The JSON of codes for the console."""

from __future__ import annotations

from pydantic import Field

from flotta_admin.models.base import Answer


class ConsoleCode(Answer):
    """A one-time console sign-in code."""

    code: str = Field(description="The code. Each admin service accepts it once, for a minute.")
    path: str = Field(description="The sign-in URL, relative to this service's address.")
