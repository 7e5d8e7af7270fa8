"""What Flotta's simulators add to `flotta_sim`: random faults, seed profiles, histories and their checkers.

The worlds built on it (see tests/simulation) bring machines, clients and models.
"""

from __future__ import annotations
