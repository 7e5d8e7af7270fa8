"""Changes of the expected archives. A command skips places that are not on record."""

from __future__ import annotations

from dataclasses import replace

from flotta_coordinator.core.commands.archive_commands import EndArchives, ExpectArchive, MarkArchiveStopped
from flotta_coordinator.core.draft import Draft
from flotta_coordinator.core.results import Applied
from flotta_coordinator.core.state import ExpectedArchive


def expect_archive(draft: Draft, command: ExpectArchive) -> Applied:
    known = draft.base.archives.get(command.place)
    archive = ExpectedArchive(command.place, command.writer)
    if known != archive:
        draft.put_archive(archive)
    if known is None or known.stopped_ms:
        draft.decide("archive-started", command.place, writer=command.writer)
    for place in sorted(draft.base.archives.keys() & set(command.replaces) - {command.place}):
        draft.drop_archive(place)
        draft.decide("archive-ended/replaced", place, successor=command.place)
    return draft.finish("expected")


def mark_archive_stopped(draft: Draft, command: MarkArchiveStopped) -> Applied:
    known = draft.base.archives.get(command.place)
    if known is not None and not known.stopped_ms:
        draft.put_archive(replace(known, stopped_ms=draft.now_ms))
        draft.decide("archive-stopped", command.place, writer=known.writer)
    return draft.finish("noted")


def end_archives(draft: Draft, command: EndArchives) -> Applied:
    for place in sorted(draft.base.archives.keys() & set(command.places)):
        draft.drop_archive(place)
        draft.decide("archive-ended", place)
    return draft.finish("ended")
