"""Code shared by the group and transaction coordinators, which store state in internal topics.

    led_partitions         tracks which partitions of the internal topic this broker leads
    coordinated_partition  loads one such partition's state from its log, and writes changes
    result                 the records and the response that a request produces
    confirmation           the responses that wait for proof that this broker still leads
    late_requests          recognizes a commit or an EndTxn that its client has given up
    record_writer          appends records, and reports when they are committed
    memory                 limits the memory that clients' state can use

Groups are stored in `__consumer_offsets`, transactional ids in `__transaction_state`.
"""
