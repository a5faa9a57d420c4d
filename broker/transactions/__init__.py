"""Transactions, which make writes to several partitions and offset commits atomic.

    state                  the state machine of one transactional id (no I/O)
    transaction_records    the __transaction_state records that store this state (no I/O)
    transaction_partition  the transactional ids of one partition, see broker/coordination
    coordinator            the transaction coordinator: requests, timeouts and expiry
    producer_connections   closes old connections when a coordinator takes over (no I/O)
    markers                sends commit and abort markers to the partition leaders
    marker_log             appends those markers to a leader's log
    verification           asks a coordinator whether a partition belongs to a transaction (KIP-890)
    wiring                 creates all of these for one broker

Source: Kafka's TransactionCoordinator; KIP-98, KIP-360, KIP-447, KIP-664, KIP-890.
"""
