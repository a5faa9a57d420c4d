"""Code shared by the group and transaction coordinators, which store state in internal topics.

    led_partitions         the partitions of that topic that this broker leads
    coordinated_partition  one such partition: replays its state from the log, writes decisions
    result                 the result of a decision: records, and a response. Pure
    record_writer          appends records, and tells when they are committed
    memory                 limits the memory that clients can fill with state

Groups are stored in `__consumer_offsets`, transactional ids in `__transaction_state`.
"""
