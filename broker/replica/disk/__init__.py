"""A broker's log directory: what is in it, and what a start finds out from it.

local_partitions    owns the directories of replicas: opens, creates, renames and removes them
pending_partitions  new partitions whose creation is deferred
log_directory       the files of the log directory
log_checks          finds out after a start whether logs have lost records
checkpoints         saves offsets, and keeps the signs of lost records until they are reported
checkpoint_files    the files with these offsets
marks               empty files that mark a partition as new, or as having lost records
offset_file         one checkpoint file, with an offset for each partition
last_use            what shows an old copy of the disk, a power failure, or a clean shutdown
flushed_logs        the state of flushed logs, which the next start does not have to read
strays              the history that proves a deletion, and what is kept without that proof
directory_files     keeps threads away from the files of a later topic with the same name
side_by_side        does the same work for many partitions, in threads
"""
