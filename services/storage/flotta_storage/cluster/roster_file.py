"""Keeps the roster in the data directory, so that the node finds the coordinators when its settings are outdated.

The file is a cache, and does not exist until the roster changes. A node that cannot use it keeps running.
"""

from __future__ import annotations

from pathlib import Path

from flotta_consensus.durable_files import replace_file
from flotta_proto.kvdb.coordinator_pb2 import CoordinatorRoster
from flotta_runtime import path_checks
from flotta_runtime.config.texts import read_text
from flotta_runtime.logging import get_logger
from flotta_runtime.threads import to_thread
from google.protobuf import json_format

ROSTER_FILE = "roster.json"


class RosterFile:
    """The file with the list of coordinators. `stored` is the roster on disk."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / ROSTER_FILE
        self._log = get_logger("storage")
        self.stored = CoordinatorRoster()
        try:
            if path_checks.exists(self._path):
                self.stored = json_format.Parse(read_text(self._path), CoordinatorRoster(), ignore_unknown_fields=True)
        except (OSError, ValueError, json_format.ParseError) as error:
            self._log.warning("cannot read the roster; using `coordinators`", path=str(self._path), reason=str(error))

    async def store(self, roster: CoordinatorRoster) -> None:
        if roster == self.stored:
            return
        try:
            await to_thread(replace_file, self._path, json_format.MessageToJson(roster).encode())
        except OSError as error:
            self._log.warning("cannot store the roster; retrying", path=str(self._path), reason=str(error))
        else:
            self.stored = roster
