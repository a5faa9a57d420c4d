"""A voter's disk.

store             writes the metadata log, the vote and snapshots
startup_recovery  checks the disk after a restart, and decides how much of it is valid (bounds,
                  known_voters, quorum_state)
installs          downloaded snapshots, and how log and snapshots are reconciled
flusher           group commit: one fsync for everything appended meanwhile
recent_batches    the newest batches of the log, kept in memory
log_outline       offsets, epochs and kinds of the newest records, for DescribeQuorum
disk_watch        background checks: scrub (reads snapshots again), reserved_space
"""
