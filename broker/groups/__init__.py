"""Consumer groups: which member reads which partitions, and the offsets that groups have committed.

    group             what all kinds of groups have in common. Pure
    classic           one group in the classic protocol: joins, generations, assignments. Pure
    consumer          one group in the consumer protocol (KIP-848). Pure
    share             one share group: its members; for their records, see broker/shares. Pure
    conversion        converts a group from one protocol to the other. Pure
    assignors         assign partitions to the members of the consumer protocol. Pure
    topic_patterns    subscriptions by regular expression
    configs           configs that are set on a single group
    offset_topics     whether an offset belongs to the topic that has its name now. Pure
    group_records     the records of __consumer_offsets that groups and offsets are stored in. Pure
    consumer_records  the records of groups in the consumer protocol. Pure
    share_records     the records of share groups. Pure
    pending_offsets   offsets that are written, but not valid yet. Pure
    group_partition   all groups of one partition of __consumer_offsets, see broker/coordination
    coordinator       all groups that this broker coordinates
    lag               the consumer lag of these groups, for metrics

Source: Kafka's GroupCoordinator; KIP-345, KIP-394, KIP-814.
"""
