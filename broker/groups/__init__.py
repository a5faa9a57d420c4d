"""The group coordinator, which assigns partitions to group members and stores their offsets.

These modules are pure, meaning that they do no I/O:

    group             the base class for all kinds of groups
    classic           a group that uses the classic protocol
    consumer          a group that uses the consumer protocol (KIP-848)
    share             a share group's membership (`broker/shares` tracks its records)
    conversion        converts a group between the classic and consumer protocols
    assignors         the server-side partition assignors
    offset_topics     detects offsets that were committed for a topic that was since deleted
    group_records     the __consumer_offsets records for offsets and classic groups
    consumer_records  the records for groups that use the consumer protocol
    share_records     the records for share groups
    pending_offsets   offsets that are written but have not taken effect yet

The other modules are:

    topic_patterns    subscriptions by regular expression
    target_assignment runs an assignor, in a thread if that takes long
    configs           per-group config overrides
    group_partition   the groups in one __consumer_offsets partition (see `broker/coordination`)
    coordinator       all groups that this broker coordinates
    lag               the consumer lag of those groups, for metrics

Source: Kafka's GroupCoordinator; KIP-345, KIP-394, KIP-814.
"""
