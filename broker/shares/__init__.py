"""Share groups, whose members read the same partition and acknowledge each record (KIP-932).

    deliveries         which records of a partition are available, locked or finished. Pure
    selection          which batches of a log a fetch can acquire. Pure
    sessions           which partitions a member reads from this broker. Pure
    reading            reads a partition's log: batches for fetches, records for dead letters
    share_partition    one partition for one group, on its leader: deliveries, waiting fetches
    partition_manager  all share partitions that this broker leads
    stored_state       stores the state of deliveries on the group's coordinator
    dead_letters       writes rejected records to the dead-letter topic
    configs            the configs of a share group that concern deliveries

The group coordinator manages membership and assignment (see `broker/groups/share.py`). Source:
Kafka's SharePartitionManager.
"""
