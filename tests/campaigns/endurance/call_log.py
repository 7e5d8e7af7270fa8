"""Counts and times the application's calls. A failure is recorded, and the run continues, so one run shows them all."""

import logging
import sys
import time
import traceback
from collections import Counter
from contextlib import contextmanager

from flotta import FlottaError

LOG = logging.getLogger("endurance")
SLOW_S = 1.5  # longer than a failover
FINDINGS_MAX = 500  # then the rest of the run would show nothing new


@contextmanager
def logging_to(path):
    """Also to the terminal. `Operator` replaces `sys.stdout` while a command runs, which would swallow lines."""
    handlers = [logging.FileHandler(path), logging.StreamHandler(sys.__stdout__)]
    LOG.setLevel(logging.INFO)
    LOG.propagate = False
    for handler in handlers:
        handler.setFormatter(logging.Formatter("%(asctime)s %(message)s"))
        LOG.addHandler(handler)
    try:
        yield
    finally:
        for handler in handlers:
            LOG.removeHandler(handler)
            handler.close()


def describe(error):
    return "".join(traceback.format_exception_only(error)).strip()[:500]


class CallLog(Counter):
    """The number of successful calls, by kind."""

    def __init__(self):
        super().__init__()
        self.seconds = Counter()  # of all calls, by kind
        self.failures = []
        self.anomalies = []
        self.longest_s = 0
        self._open_since_s = []

    def oldest_open_s(self):
        return time.monotonic() - self._open_since_s[0] if self._open_since_s else 0

    @contextmanager
    def attempt(self, what):
        """Around one call and the assertions about its result."""
        began_s = time.monotonic()
        self._open_since_s.append(began_s)
        try:
            with self.untimed(what):
                yield
        finally:
            self._open_since_s.remove(began_s)
            took_s = time.monotonic() - began_s
            self.seconds[what] += took_s
            self.longest_s = max(self.longest_s, took_s)
            if took_s > SLOW_S:
                LOG.info("slow %s: %.2f s", what, took_s)

    @contextmanager
    def untimed(self, what):
        """Like `attempt`, for work that pauses on purpose."""
        try:
            yield
        except FlottaError as error:
            LOG.warning("FAILED %s: %s", what, describe(error))
            self.failures.append(f"{what}: {describe(error)}")
        except AssertionError as error:
            LOG.exception("ANOMALY in %s", what)
            self.anomalies.append(f"{what}: {describe(error)}")
        else:
            self[what] += 1
        if len(self.failures) + len(self.anomalies) > FINDINGS_MAX:
            raise RuntimeError(f"over {FINDINGS_MAX} calls have failed or returned wrong results")
