"""`python -m bench COMMAND …`"""

import signal
import sys

from bench.commands import main

signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(143))  # so that a command stops the processes it started
sys.exit(main(sys.argv[1:]))
