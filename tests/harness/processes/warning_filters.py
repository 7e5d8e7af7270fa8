"""Makes Flotta's warnings errors in the Python programs that a test starts, and in their children."""

WARNINGS_AS_ERRORS = {"PYTHONWARNINGS": "error::UserWarning"}
"""Python reads its filters before it can import installed packages, and ignores one that names `flotta.FlottaWarning`.
So this names the built-in base class."""
