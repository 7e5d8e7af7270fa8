"""The note for a list that permissions have shortened. It goes to stderr, so that scripts get the same output."""

from __future__ import annotations

import click

NOTE = (
    "note: tables that you may not read are left out; to include them, set FLOTTA_TOKEN or FLOTTA_TOKEN_FILE to a "
    "token with read permission (gateways do not accept the admin key)"
)


def note_hidden_tables() -> None:
    click.echo(NOTE, err=True)
