"""Decides whether a process is at or near a limit of its machine or container. Pure.

A limit is a problem only if requests suffer for certain. A busy machine or container gets at most advice.

Shares of time cover the last 10 s. Memory is compared with the control group's limit, `RLIMIT_DATA` and `RLIMIT_AS`,
and threads with the control group's limit.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from flotta_cluster.health.kinds import (
    CONNECTIONS_EXHAUSTED,
    CONNECTIONS_NEAR_LIMIT,
    CPU_QUOTA_REACHED,
    CPU_STARVED,
    CPU_THROTTLED,
    FILES_NEAR_LIMIT,
    LOOP_SATURATED,
    MACHINE_MEMORY_LOW,
    MEMORY_NEAR_LIMIT,
    MEMORY_STARVED,
    THREADS_NEAR_LIMIT,
    is_problem,
)
from flotta_cluster.text_format import byte_size

NEAR: Final = 0.9  # of a limit
AVAILABLE_SHARE: Final = 0.05  # of the machine's memory
THROTTLED_SHARE: Final = 0.5  # of the periods of a CPU quota
SMALL_QUOTA_CORES: Final = 0.5  # with less, a throttled process waits for longer than it runs
STARVED_SHARE: Final = 0.6  # of the time, in which the event loop waits for a core
SATURATED_SHARE: Final = 0.8  # of the time, in which the event loop runs
STALLED_SHARE: Final = 0.2  # of the time, in which all tasks wait for memory
STARVED_RATIO: Final = 10  # of that wait to the time in which it runs


class Usage(NamedTuple):
    """How much of a limited resource is used."""

    used: int
    limit: int

    @property
    def is_near_limit(self) -> bool:
        return self.used >= NEAR * self.limit


class PortUsage(NamedTuple):
    """The open and the refused connections of a port."""

    connections: Usage
    refused: int  # since the start


class CpuQuota(NamedTuple):
    """The CPU limit of a container, and how long it was throttled."""

    cores: float
    throttled_s: float  # the total length of the periods in which the quota ran out


@dataclass(frozen=True, slots=True)
class ResourceSample:
    """One measurement of a process's resources. What the system does not report is missing."""

    time_s: float
    ports: Mapping[int, PortUsage] = field(default_factory=dict)
    files: Usage | None = None
    memory: Mapping[str, Usage] = field(default_factory=dict)  # by the name of the limit
    quotas: Mapping[str, CpuQuota] = field(default_factory=dict)  # by control group
    loop_running_s: float = 0.0
    loop_waiting_s: float = 0.0
    threads: Sequence[Usage] = ()  # of each control group that limits them
    memory_stalled_s: float = 0.0


class LimitFinding(NamedTuple):
    """A finding that a process is at or near a limit."""

    kind: str
    text: str  # continues the name of the process

    @property
    def is_problem(self) -> bool:
        return is_problem(self.kind)


def limit_findings(samples: Sequence[ResourceSample]) -> list[LimitFinding]:
    """The limits that the process is at or near.

    `samples`: oldest first. Rates are averages over all, and need more than two. At most one finding per kind.
    """
    findings = [*_of_descriptors(samples[0], samples[-1]), *_of_memory(samples[-1]), *_of_threads(samples[-1])]
    if len(samples) > 2:
        findings += list(_of_cpu(samples[0], samples[-1]))[:1]
        findings += _of_memory_stalls(samples[0], samples[-1])
    return list({finding.kind: finding for finding in findings}.values())


def machine_memory_findings(memory: Usage | None) -> Iterator[LimitFinding]:
    """Names no program, because containers and systemd units hide the other ones."""
    if memory is None:
        return
    available_bytes = memory.limit - memory.used
    if available_bytes < AVAILABLE_SHARE * memory.limit:
        text = f"is on a machine that has {byte_size(available_bytes)} of {byte_size(memory.limit)} of memory available"
        yield LimitFinding(MACHINE_MEMORY_LOW, text)


def describe_memory_limits(sample: ResourceSample) -> str:
    return ", ".join(f"{byte_size(usage.limit)} ({name})" for name, usage in sample.memory.items())


def _of_descriptors(first: ResourceSample, last: ResourceSample) -> Iterator[LimitFinding]:
    remedy = "raise its limit on open files (LimitNOFILE, --ulimit nofile)"
    for port, (connections, refused) in last.ports.items():
        if not connections.is_near_limit:
            continue
        text = f"{connections.used} of at most {connections.limit} connections on port {port}"
        text += ": look for a client that leaks connections (ss -tn)"
        if last.files is not None and connections.limit == last.files.limit // 2:
            text += f", or {remedy}, which is {last.files.limit}"
        has_refused = port in first.ports and refused > first.ports[port].refused
        if has_refused or connections.used >= connections.limit:
            yield LimitFinding(CONNECTIONS_EXHAUSTED, f"refuses new connections, because it has {text}")
        else:
            yield LimitFinding(CONNECTIONS_NEAR_LIMIT, f"has {text}")
    if last.files is not None and last.files.is_near_limit:
        text = f"has {last.files.used} of at most {last.files.limit} files open, and exits if they run out: {remedy}"
        yield LimitFinding(FILES_NEAR_LIMIT, text)


def _of_memory(sample: ResourceSample) -> Iterator[LimitFinding]:
    for name, usage in sample.memory.items():
        if usage.is_near_limit:
            text = (
                f"uses {byte_size(usage.used)} of its memory limit of {byte_size(usage.limit)} ({name}), so it may "
                "be slowed down or killed: raise the limit, or lower its memory settings"
            )
            yield LimitFinding(MEMORY_NEAR_LIMIT, text)


def _of_memory_stalls(first: ResourceSample, last: ResourceSample) -> Iterator[LimitFinding]:
    """The limit of a unit is shared by its processes, so each may be far below it."""
    share = min(1.0, (last.memory_stalled_s - first.memory_stalled_s) / (last.time_s - first.time_s))
    if share >= STALLED_SHARE:
        limits = f" (it is limited to {describe_memory_limits(last)})" if last.memory else ""
        text = (
            f"waits for memory {share:.0%} of the time, because its container, unit or machine swaps or is at a "
            f"limit{limits}: give it more memory, or lower its memory settings"
        )
        yield LimitFinding(MEMORY_STARVED, text)


def _of_threads(sample: ResourceSample) -> Iterator[LimitFinding]:
    for usage in sample.threads:
        if usage.is_near_limit:
            text = (
                f"is in a container or unit with {usage.used} of at most {usage.limit} threads, and fails if they run "
                "out: raise that limit (TasksMax, --pids-limit)"
            )
            yield LimitFinding(THREADS_NEAR_LIMIT, text)


def _of_cpu(first: ResourceSample, last: ResourceSample) -> Iterator[LimitFinding]:
    """The most specific cause comes first."""
    elapsed_s = last.time_s - first.time_s
    for group, quota in sorted(last.quotas.items(), key=lambda item: item[1].cores):
        before_s = first.quotas[group].throttled_s if group in first.quotas else 0.0
        share = min(1.0, (quota.throttled_s - before_s) / elapsed_s)
        if share >= THROTTLED_SHARE:
            is_small = quota.cores < SMALL_QUOTA_CORES
            text = (
                f"is throttled {share:.0%} of the time by a CPU quota of {quota.cores:.2g} cores, so its requests "
                "are slower: raise the CPU limit of its container or unit"
            )
            yield LimitFinding(CPU_THROTTLED if is_small else CPU_QUOTA_REACHED, text)
    waiting_s = last.loop_waiting_s - first.loop_waiting_s
    running_s = last.loop_running_s - first.loop_running_s
    if waiting_s >= max(STARVED_SHARE * elapsed_s, STARVED_RATIO * running_s):
        text = (
            f"waits for a CPU core {min(1.0, waiting_s / elapsed_s):.0%} of the time, so its requests are slower: "
            "check what else runs on its machine (top)"
        )
        yield LimitFinding(CPU_STARVED, text)
    if running_s >= SATURATED_SHARE * elapsed_s:
        text = (
            f"is busy {min(1.0, running_s / elapsed_s):.0%} of the time, so more load would only wait: look for a hot "
            "table or key, or a bulk job, or spread the load over more processes"
        )
        yield LimitFinding(LOOP_SATURATED, text)
