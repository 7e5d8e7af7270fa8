"""Finds the `job_group` in a task's decorator. Celery passes only its own options from there to the broker."""

from __future__ import annotations

import sys


def declared_group(task_name: str) -> object:
    """None if the task has none, or if this process does not know the task.

    A message does not name its application, and the current one may be another. Only private names list them all.
    """
    state = sys.modules.get("celery._state")  # kombu also works without Celery
    if state is None:
        return None
    for app in state._get_active_apps().copy():
        if group := getattr(app._tasks.get(task_name), "job_group", None):
            return group
    return None
