"""The schedules of a task backend. Each is stored in its task's queue, and follows the task to another one."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta, tzinfo
from typing import Any

from django.tasks.base import Task
from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.queues.schedules import CATCH_UP_MS_DEFAULT
from flotta_proto.flotta.schedules_pb2 import Schedule as ScheduleRow
from google.protobuf.message import DecodeError

from flotta import Entry, InvalidArgumentError, Queue, Schedule
from flotta._core.queues.schedule_spec import checked_set, new_declaration, new_declarations
from flotta._sync.queues.queue_stats import read_queue_stats
from flotta._sync.queues.schedules import declare_schedule, replace_schedules
from flotta.contrib._tables import SharedTable

OVERRIDES_QUEUE = "overrides_queue"  # a key of a scheduled call whose queue was chosen with `Task.using`
_CALL_KEYS = frozenset({"task", "args", "kwargs"})


@dataclass(frozen=True, slots=True)
class TaskSchedule:
    """An item for `TaskBackend.set_schedules`. The fields are the arguments of `TaskBackend.schedule`."""

    name: str
    cron: str
    task: Task
    args: Sequence[Any] = ()
    kwargs: Mapping[str, Any] | None = None
    _: KW_ONLY
    zone: str | tzinfo | None = None
    catch_up_ms: int | timedelta = CATCH_UP_MS_DEFAULT
    overlap: bool = True


_Translate = Callable[[TaskSchedule], tuple[Queue[bytes], Schedule[str]]]


class BackendSchedules:
    """Declares and replaces the schedules of a task backend's tasks.

    `queues` is the setting `QUEUES`. If that is empty, tasks may be in any queue of the table.
    """

    def __init__(self, shared: SharedTable, queues: Collection[str], translate: _Translate) -> None:
        self._translate = translate
        self._shared = shared
        self._calls = shared.table._calls
        self._queues = queues

    def declare(self, task_schedule: TaskSchedule) -> bool:
        """A schedule of this name in another queue may be wanted, so it goes only if its task has clearly moved."""
        handle, schedule = self._translate(task_schedule)
        name = schedule.name
        declared = new_declaration(handle._spec, schedule)
        others = {QueueKeys(queue).schedule(name): queue for queue in self._all_queues() if queue != declared.queue}
        moved: dict[bytes, str] = {}
        for row in self._read(others):
            stored = _call_in(row.value)
            if stored is None:  # another program's
                continue
            queue = others[row.key]
            if not _has_moved(stored, json.loads(declared.row.body)):
                raise InvalidArgumentError(
                    f"the queue {queue!r} already has a schedule named {name!r}, and both would tick. If it is "
                    f"outdated, call the backend's queue({queue!r}).unschedule({name!r}); otherwise choose another name"
                )
            moved[row.key] = queue
        if not moved:
            return declare_schedule(self._calls, declared, None)
        queues = [declared.queue, *moved.values()]
        return replace_schedules(self._calls, queues, [declared], None, lambda row: row.key in moved)

    def replace(self, schedules: Iterable[TaskSchedule]) -> bool:
        """Schedules that call no task belong to other programs, and stay."""
        translated = map(self._translate, checked_set(schedules, TaskSchedule))
        declarations = new_declarations((handle._spec, schedule) for handle, schedule in translated)
        queues = sorted({*self._all_queues(), *(declared.queue for declared in declarations)})
        return replace_schedules(self._calls, queues, declarations, None, lambda row: _call_in(row.value) is not None)

    def _all_queues(self) -> list[str]:
        if self._queues:
            return sorted(self._queues)
        return [queue.name for queue in read_queue_stats(self._calls, "", None, count_max=1) if queue.schedules]

    def _read(self, keys: Iterable[bytes]) -> list[Entry]:
        return [row for row in self._shared.run(lambda table: table.get_many(list(keys))) if row is not None]


def _has_moved(stored: dict[str, Any], declared: dict[str, Any]) -> bool:
    """With `Task.using`, a program can schedule one call in several queues."""
    if OVERRIDES_QUEUE in stored or OVERRIDES_QUEUE in declared:
        return False
    return all(stored[key] == declared[key] for key in _CALL_KEYS)


def _call_in(row: bytes) -> dict[str, Any] | None:
    """None if the schedule has no task."""
    try:
        call = json.loads(ScheduleRow.FromString(row).body)
    except (DecodeError, ValueError):
        return None
    return call if isinstance(call, dict) and call.keys() >= _CALL_KEYS else None
