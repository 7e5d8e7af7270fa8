"""What our own simulators have beside `flotta_sim`: faults at random, the conditions of a seed, histories
and what must hold of them.

The worlds built on it (see tests/simulation) bring machines, clients and models.
"""

from __future__ import annotations
