"""Stops a node whose files were deleted while it runs.

Writes to an open file still succeed after its deletion, so the node would acknowledge what its next start cannot read.
A thread checks the files regularly, which adds nothing to the cost of a write.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from flotta_runtime.beats import next_beat
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.threads import to_thread

CHECK_S: Final = 2.0
REPLACE_NODE: Final = "replace the node or restore a backup (see docs/how-to/recover/replace-node.md)"

FindLost = Callable[[], str | None]
"""Returns the path of a needed file that is gone. Blocks."""


class FilesLost(StartupError):
    """The node must stop. The text is a sentence for an operator."""


async def watch_files(*checks: FindLost, remedy: str = REPLACE_NODE) -> None:
    """Runs until it raises FilesLost."""
    while True:
        await next_beat(CHECK_S)
        try:
            path = await to_thread(lambda: next(filter(None, (find_lost() for find_lost in checks)), None))
        except OSError as error:  # such as too many open files, which proves nothing about them
            get_logger("files").warning("the data directory cannot be checked", reason=str(error))
            continue
        if path is not None:
            raise FilesLost(
                f"{path} was deleted or replaced while in use, so this process has stopped: keep clean-up jobs out of "
                f"its data directory, and {remedy}"
            )
