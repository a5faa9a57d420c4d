"""Simulators that run the real code with simulated time, network and disks, all driven by a seed.

loop.py      an asyncio event loop with simulated time; nodes on it can be paused and killed
isolation.py keeps real threads, clocks and chance out of that loop
threads.py   work for threads that pauses between its file operations
disk.py      files in memory that lose unsynced data in a power cut
quorum       the pure Raft core (controller/raft) under faults
driver       the quorum's real I/O code (controller/quorum) around that core
brokers      whole brokers, with producers, transactions and consumer groups
model        an independent model of Raft against which each step of the core is checked
mutants.py   planted bugs, which the simulators must find
"""
