"""Runs a world, and turns whatever it raises into the result of its seed."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace

from flotta_sim.checkers import LivenessViolation, SafetyViolation
from flotta_sim.transcript import Transcript


@dataclass(frozen=True, slots=True)
class RunResult:
    """The outcome of one seed. `violation` is empty if every invariant held."""

    seed: int
    digest: str
    counts: dict[str, int]
    violation: str
    tail: list[str]
    described: str
    steps: int

    def followed_by(self, second: RunResult) -> RunResult:
        """The outcome of a seed that has two runs, of which this one was clean."""
        counts = Counter(self.counts)
        counts.update(second.counts)
        return replace(
            second,
            digest=hashlib.sha256((self.digest + second.digest).encode()).hexdigest(),
            counts=dict(sorted(counts.items())),
            described=f"{self.described}\n{second.described}",
            steps=self.steps + second.steps,
        )


def run_to_result(
    seed: int,
    described: str,
    transcript: Transcript,
    run: Callable[[], None],
    dispose: Callable[[], None] = lambda: None,
) -> RunResult:
    """In a replay, which prints its transcript, an unexpected exception propagates with its traceback."""
    violation = ""
    try:
        run()
    except (SafetyViolation, LivenessViolation) as error:
        violation = f"{type(error).__name__}: {error}"
    except BaseException as error:  # a Rust panic is not an Exception
        if transcript.echo is not None or isinstance(error, KeyboardInterrupt | SystemExit | GeneratorExit):
            raise
        violation = f"{type(error).__name__} out of the code under test: {error}"
    finally:
        dispose()
    if violation:
        transcript.note("world", violation)
    counts, steps = dict(sorted(transcript.counts.items())), transcript.scheduler.steps
    return RunResult(seed, transcript.digest(), counts, violation, transcript.tail(), described, steps)
