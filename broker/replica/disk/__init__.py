"""Manages a broker's log directory, and checks it for lost records at startup.

local_partitions    opens, creates, renames and removes the replicas' directories
pending_partitions  queues new partitions to be created in the background
log_directory       reads and writes the files in the log directory
loss_detection      checks at startup whether logs have lost records
checkpoints         saves offsets, and preserves evidence of lost records until it is reported
checkpoint_files    the files that hold those offsets
marks               empty files that mark a partition as new, or as having lost records
offset_file         one checkpoint file, with an offset for each partition
last_use            detects a rolled-back disk, a power failure or a clean shutdown
flushed_logs        describes flushed logs, so that the next startup need not read them
strays              decides whether an unassigned partition is deleted or set aside
directory_files     keeps threads from touching a recreated topic's files
in_parallel         runs blocking work for many partitions in parallel threads
"""
