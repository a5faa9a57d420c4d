"""Runs the model of offsets with one seed after the other.

python -m tests.sim.offsets.search --seconds 600      new seeds, until one fails
python -m tests.sim.offsets.search --seed 17          that seed, and the shortest steps that fail
"""

import sys

from tests.sim.offsets.machine import OffsetsMachine
from tests.sim.stateful import main

if __name__ == "__main__":
    sys.exit(main(OffsetsMachine, "Hold a group coordinator against the model."))
