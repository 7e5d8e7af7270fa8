"""The state that all calls of a client share within one process or event loop, besides its connections."""

from __future__ import annotations

from collections.abc import Hashable

from flotta._async.scheduling.admission import Admission
from flotta._async.scheduling.batching import CallBatcher
from flotta._async.scheduling.permit_queues import PermitQueues
from flotta._async.scheduling.single_flight import SingleFlight
from flotta._core.queues.queue_state import RECENT_CHECK_S, SharedQueueState

BUSY_FROM = 256  # open requests or commits


class ClientState:
    """The state that all calls of a client share within one process or event loop, besides its connections."""

    def __init__(self, *, has_one_credential: bool = True) -> None:
        self.batcher = CallBatcher(has_one_credential=has_one_credential)
        self.admission = Admission()
        self.open_requests = 0  # only an estimate with threads
        self.position_reads: SingleFlight[int] = SingleFlight()
        self.table_checks: SingleFlight[bool] = SingleFlight(RECENT_CHECK_S)
        self.job_queues = SharedQueueState()
        self.permit_queues = PermitQueues()
        self.hot_keys: dict[Hashable, int] = {}  # of `reservations`: how long to reserve each
        self.bound_shapes: set[Hashable] = set()  # of `bound_checks`
        self.tagged_tables: set[str] = set()  # of `range_counts`; only a hint
        self.layouts: dict[str, tuple[str, int]] = {}  # of `cross_shard`: id and shard count, by table

    def is_busy(self) -> bool:
        """Whether calls have to pass `admission`."""
        return self.open_requests >= BUSY_FROM or self.batcher.open_commits >= BUSY_FROM or self.admission.waiting > 0
