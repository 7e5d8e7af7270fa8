"""Measures steps of this machine's wall clock. A virtual machine's clock is set forward after the machine was paused.

Storage nodes log such a step as an error, and follow it only once it has lasted.
"""

from flotta_runtime.clock import SYSTEM_CLOCK


class ClockSteps:
    def __init__(self) -> None:
        self._boot_ms = _boot_ms()

    def total_ms(self) -> int:
        """How far the clock was set forward since this was made."""
        return _boot_ms() - self._boot_ms


def _boot_ms() -> int:
    """A pause between the two readings makes a sample too small."""
    return max(SYSTEM_CLOCK.wall_ms() - SYSTEM_CLOCK.elapsed_ms() for _ in range(3))
