"""The active controller's decisions: from the metadata and a request to records and a response.
Pure.

    decide(view, request, …) ──▶ Decision(records, results) ──▶ the log ──▶ replayed by every node

    view             the committed metadata, and the pending metadata on which decisions are based
    brokers          registers, fences, unfences and unregisters brokers; controlled shutdown
    failover         changes the partitions of brokers that fail or return, in parts
    election         one table: which replica leads a partition, or what the partition waits for
    offline_reasons  words that result for the operator
    partition_leaders  turns a new ISR and an election into the change of a partition
    leaders          elections on request; balances leaders over brokers
    isr              AlterPartition
    losses           replicas that have lost committed records
    unclean_recovery  finds the longest log after all complete replicas have lost power
    reassignment     moves partitions to other brokers
    assignment       the replicas of a partition that is being moved
    topics           creates and deletes topics
    more_partitions  adds partitions to topics
    placement        chooses brokers for new replicas
    name_collisions  names that differ only in '.' and '_'
    configs          incremental changes of configs
    conditions       compare-and-set: refuses changes of topics that were changed since an offset
    access           ACLs and passwords
    quotas           quotas of clients
    features         feature levels
    producer_ids     allocates blocks of producer ids
    retention        when to write and delete snapshots

A decision changes nothing by itself: only `klamm.common.metadata.delta` defines what a record
means. Time and random numbers are arguments.
"""
