"""Keeps pickles of earlier builds loadable; the code is in `flotta._core.arguments`."""

from flotta._core.arguments import _token_in

__all__ = ["_token_in"]
