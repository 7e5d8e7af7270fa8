"""Keeps pickles of earlier builds loadable; the code is in `flotta._core.request_ids`."""

from flotta._core.request_ids import WriteIds

__all__ = ["WriteIds"]
