"""Share groups: several members take records of one partition, and acknowledge each (KIP-932).

    deliveries         which records of a partition are available, locked or finished. Pure
    sessions           which partitions a member reads from this broker. Pure
    share_partition    one partition for one group, on its leader: deliveries, and who waits
    partition_manager  all of them that this broker leads
    stored_state       keeps deliveries with the group's coordinator
    dead_letters       writes rejected records to another topic

Who is a member, and which partitions it reads, is decided by the group coordinator: see
`broker/groups/share.py`. Source: Kafka's SharePartitionManager.
"""
