"""Measures a quiet client of a gateway during each load of tests/harness/network/attacks.py, on a cluster of its own.

python tests/e2e/gateway/overload.py                       what `make overload` runs: full sizes
python tests/e2e/gateway/overload.py --small --only flood  one of them, with the size that the tests use
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
from pathlib import Path

from tests.harness.cluster.process_cluster import running
from tests.harness.network.attacks import ATTACKS, BY_NAME
from tests.harness.network.flood import Flood, Outcome, problems

GROWTH_MIB_MAX = 1_500
LOG_LINES_MAX = 100


async def run(names: list[str], seconds: float, *, full: bool) -> int:
    """The number of problems that were found."""
    wrong: list[str] = []
    with tempfile.TemporaryDirectory(prefix="flotta-overload-") as folder:
        async with running(Path(folder), gateways=1) as cluster:
            flood = Flood(cluster, "gateway", cluster.gateway_address())
            await flood.prepare()
            print(Outcome.head(), flush=True)
            for name in names:
                outcome = await flood.carry_out(BY_NAME[name], seconds, full=full, alone_s=2)
                print(outcome.row(), flush=True)
                wrong += problems(outcome, growth_mib_max=GROWTH_MIB_MAX, log_lines_max=LOG_LINES_MAX)
                if outcome.crashed:
                    break
    print("\n".join(wrong) or "\nThe gateway kept all limits.")
    return len(wrong)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(attack.name for attack in ATTACKS))
    parser.add_argument("--seconds", type=float, default=8)
    parser.add_argument("--small", action="store_true", help="the sizes that the tests use")
    given = parser.parse_args()
    names = given.only.split(",")
    return 1 if asyncio.run(run(names, given.seconds, full=not given.small)) else 0


if __name__ == "__main__":
    sys.exit(main())
