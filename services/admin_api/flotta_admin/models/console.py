"""The JSON of codes for the console."""

from __future__ import annotations

from pydantic import Field

from flotta_admin.models.base import Answer


class ConsoleCode(Answer):
    """A code with which one person can sign in to the console, in a browser."""

    code: str = Field(description="The code. Each admin service accepts it once, for a minute.")
    path: str = Field(description="The page that takes it, relative to this service's address.")
