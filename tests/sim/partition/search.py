"""Runs the model of a partition with one seed.

python -m tests.sim.partition.search 17             print the failing steps, if there are any
python -m tests.sim.partition.search 17 --shrink    reduce them to the shortest sequence that fails
"""

import sys

from tests.sim.partition.machine import PartitionMachine
from tests.sim.stateful import main

if __name__ == "__main__":
    sys.exit(main(PartitionMachine, "Hold a partition's replicas against the model."))
