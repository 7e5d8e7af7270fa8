"""Keeps pickles of earlier builds loadable; the code is in `flotta_runtime.tls.tls_files`."""

from flotta_runtime.tls.tls_files import TlsFiles

__all__ = ["TlsFiles"]
