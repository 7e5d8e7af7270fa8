"""Keeps pickles of earlier releases loadable; the code is in `flotta._core.values`."""

from flotta._core.values import Values
from flotta.models import Codec

__all__ = ["Codec", "Values"]
