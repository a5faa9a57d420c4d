"""Simulates the pure Raft core (controller/raft) with crashes, network faults and damaged disks.

replay.py      the command that runs a seed
world.py       one simulated quorum, driven by a seed
node.py        a controller: carries out the core's effects, as the real driver does
disk.py        a controller's disk: what is durable, and what a power cut may take
decay.py       further ways in which a disk loses data
network.py     calls that are delayed, lost or repeated, and streams that break
clients.py     proposals and reads, and the check that their history is linearizable
machine.py     the state machine: a few registers
snapshots.py   snapshots, which are written at random offsets and downloaded in chunks
members.py     changes of the voters
broker.py      a broker that claims how far it has applied the log
rollbacks.py   starts voters on old copies of their disks
faults.py      which faults may happen in a run, drawn from its seed or given by a profile
fault_schedule.py  causes these faults
lasting.py     faults that do not end, and the progress that there must be meanwhile
invariants.py  what must hold after every step
contact.py     checks that a leader resigns if it hears from no majority
failover.py    kills one leader after the other, and measures the time until the next commit
shrink.py      reduces a failing run to a smaller one
…mutants.py    planted bugs, which the simulator must find
"""
