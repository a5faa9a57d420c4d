"""The replicas of one partition, held against a model of what consumers may see.

    machine ──steps──▶ world ──▶ node, node, node     real replicas, on simulated disks
    (Hypothesis)         │            ▲
                         ▼            │ fetches, lookups by time
                       model ◀── checks, deadlines

The world acts as controller, producers and network, and does one step at a time. Only compaction
may be interrupted by other steps. The simulation in `tests/sim/brokers` has whole brokers instead.

cluster   the three brokers, with their controller and their network
consumer  reads a replica as Kafka's consumer does
search    the command that runs a seed
mutants   planted bugs, which the model must find
"""
