"""Keeps pickles of earlier builds loadable; the code is in `flotta._core.token_file`."""

from flotta._core.token_file import TokenFile

__all__ = ["TokenFile"]
