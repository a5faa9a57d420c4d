"""Runs the model of offsets with one seed.

python -m tests.sim.offsets.search 17             print the failing steps, if there are any
python -m tests.sim.offsets.search 17 --shrink    reduce them to the shortest sequence that fails
"""

import sys

from tests.sim.offsets.machine import OffsetsMachine
from tests.sim.stateful import main

if __name__ == "__main__":
    sys.exit(main(OffsetsMachine, "Hold a group coordinator against the model."))
