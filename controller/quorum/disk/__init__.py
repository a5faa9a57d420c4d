"""A voter's storage: the metadata log, the vote and the snapshots.

store             writes the metadata log, the vote and snapshots
startup_recovery  checks the disk after a restart and decides how much of it is valid
bounds            the quorum-bounds file, which detects a lost log or vote
quorum_state      the quorum-state file, which holds the epoch and vote
known_voters      finds the latest voter set on a damaged disk
installs          installs downloaded snapshots, and reconciles snapshots with the log
flusher           group commit, in which one fsync covers many appends
recent_batches    an in-memory cache of the newest batches
log_outline       offsets, epochs and kinds of the newest records, for DescribeQuorum
disk_watch        runs the background checks, and stops the node if the disk fails
scrub             rereads snapshots to detect corruption
reserved_space    keeps space free for votes and the next snapshot
"""
