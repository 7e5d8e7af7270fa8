"""Fixed seeds of the simulator of the embedded database. `make sim WORLD=embedded` draws fresh ones."""

from embedded_seeds import seeds
from worlds.embedded.simulator import SIMULATOR


@seeds(3)
def test_one_order_explains_what_every_caller_was_told(seed: int) -> None:
    result = SIMULATOR.run(seed, None)
    assert not result.violation, f"{result.violation}\n{SIMULATOR.reproduce(seed)}"
