"""Storage nodes in this process, as the tests of tests/integration/storage have them, for faults of their disks; and
the simulator's checker, for the bank."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "integration" / "storage"))
sys.path.append(str(Path(__file__).parents[1] / "simulation"))
