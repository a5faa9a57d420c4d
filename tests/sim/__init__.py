"""Simulators that run the real code with simulated time, network and disks, all driven by a seed.

loop.py      an asyncio event loop with simulated time; nodes on it can be paused and killed
isolation.py keeps real threads, clocks and chance out of that loop
threads.py   work for threads that pauses between its file operations
disk.py      files in memory that lose unsynced data in a power cut
durability.py  checks that a part of a log on that disk would survive any power cut
quorum       the pure Raft core (controller/raft) under faults
driver       the quorum's real I/O code (controller/quorum) around that core
brokers      whole brokers, with producers, transactions and consumer groups
partition    the replicas of one partition, compared with a model of what consumers may see
offsets      the offsets of groups, compared with a model of what OffsetFetch may return
loading      coordinators and producer state, whose loaded state must equal their live state
replication  all short histories of one partition, against the predicates in promise.py
model        an independent model of Raft against which each step of the core is checked
mutants.py   planted bugs, which the simulators must find
planting.py  puts a planted bug into the code, and removes it again
finding.py   decides whether a run has found a planted bug
chance.py    random draws that are the same on every machine
searches.py  the table of everything that `make sim` runs with fresh seeds
budget.py    shares a time budget between those searches
stateful.py  runs a model whose steps Hypothesis chooses
shrinking.py reduces a failing run to a smaller one
histories.py summarises runs, so that processes can be compared
linearizability.py  checks whether a history of operations is linearizable
"""
