"""Provides the in-process storage nodes of tests/integration/storage for disk faults, and the simulator's checker for
the bank."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "integration" / "storage"))
sys.path.append(str(Path(__file__).parents[1] / "simulation"))
