"""Runs the model of a partition with one seed after the other.

python -m tests.sim.partition.search --seconds 600      new seeds, until one fails
python -m tests.sim.partition.search --seed 17          that seed, and the shortest steps that fail
"""

import sys

from tests.sim.partition.machine import PartitionMachine
from tests.sim.stateful import main

if __name__ == "__main__":
    sys.exit(main(PartitionMachine, "Hold a partition's replicas against the model."))
