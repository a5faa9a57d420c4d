"""Share groups, whose members read the same partition and acknowledge each record (KIP-932).

    deliveries         tracks which records are available, locked or finished (no I/O)
    selection          selects the batches that a fetch can acquire (no I/O)
    sessions           tracks which partitions a member reads from this broker (no I/O)
    reading            reads a partition's log: batches for fetches, records for dead letters
    share_partition    holds one group's deliveries and waiting fetches for one partition
    partition_manager  all share partitions that this broker leads
    stored_state       stores the state of deliveries on the group's coordinator
    dead_letters       writes rejected records to the dead-letter topic
    configs            the configs of a share group that concern deliveries

The group coordinator manages membership and assignment (see `broker/groups/share.py`). Source:
Kafka's SharePartitionManager.
"""
