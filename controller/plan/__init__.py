"""Pure functions that turn the current metadata and a request into records and a response.

    decide(view, request, …) ──▶ Decision(records, results) ──▶ the log ──▶ replayed by every node

    view             the committed metadata, and the pending metadata on which decisions are based
    brokers          registers, fences, unfences and unregisters brokers; controlled shutdown
    failover         changes the partitions of brokers that fail or return, in parts
    election         the rules that choose a partition's leader
    offline_reasons  explains to the operator why a partition has no leader
    partition_leaders  turns a new ISR and an election into a partition change
    elect_leaders    elections on request; balances leaders over brokers
    isr              AlterPartition
    losses           replicas that have lost committed records
    unclean_recovery  finds the longest log after all complete replicas have lost power
    reassignment     moves partitions to other brokers
    replication_factor  plans and starts the moves that change a topic's replication factor
    assignment       the replicas of a partition that is being moved
    topics           creates and deletes topics
    create_partitions  adds partitions to topics
    placement        chooses brokers for new replicas
    name_collisions  names that differ only in '.' and '_'
    configs          incremental config changes
    conditions       compare-and-set: rejects a request if its topic changed after an offset
    access           ACLs and passwords
    quotas           client quotas
    features         feature levels
    producer_ids     allocates blocks of producer ids
    retention        when to write and delete snapshots

Making a decision has no side effects. The metadata changes only when `klamm.metadata.delta`
applies the records. The time and random numbers are passed in as arguments.
"""
