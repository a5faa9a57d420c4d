"""Simulates the quorum's real I/O code (controller/quorum) on a simulated loop, network and disks.

`Quorum` and all that it contains is the real code. It gets simulated implementations of
grpc.aio, of files and of the clock, and random numbers from the seed.

replay         the command that runs a seed
scenario       one run: faults for a while, then the checks that the quorum has recovered
settling       the check that a quorum without faults commits again, and has lost nothing
world          the nodes, which can be started, stopped, paused and killed
transport      replaces grpc.aio
network        delays, losses and cut links
disks          each node's data directory, and the disks that the node had before
voting         which disks may be lost without losing the quorum
administrator  makes a node with a new disk a voter
turnover       adds, replaces and moves voters, so that ids and addresses are reused
recorder       the state machine of each node, and the checks of what it is told
model_check    compares each step with the model of Raft (tests/sim/model)
clients        proposals and reads
snapshots      snapshots of the simulated state machine
states         controllers whose metadata images must agree
failovers      brokers that come and go, with failovers in many parts
registers      real clients that query and change topics, checked for linearizability
lost_leaders   leaders whose pings are late, and leaders whose machine is lost
liveness_checks     removals of voters just after others have failed
shared_reads   many concurrent reads at the standbys, while leaders freeze
subscribers    brokers that follow the log with the real subscription
lasting        faults that never end, and the progress that there must be meanwhile
blackout       all voters lose power at once, which leaves holes in their logs
directed       fixed steps into states that random faults rarely reach
fault_schedule causes the faults that come and go
…mutants       planted bugs, which the simulator must find
"""
