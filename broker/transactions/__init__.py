"""Transactions, which make writes to several partitions and offset commits atomic.

    state                  the state of one transactional id, and how each request changes it. Pure
    transaction_records    the records of __transaction_state that store this state. Pure
    transaction_partition  the transactional ids of one partition, see broker/coordination
    coordinator            the transaction coordinator: requests, timeouts and expiry
    markers                sends markers to the leaders of all partitions in a transaction that ends
    marker_log             appends the markers that coordinators send, on the leaders
    verification           asks a coordinator whether a partition belongs to a transaction (KIP-890)
    wiring                 creates all of these for one broker

Source: Kafka's TransactionCoordinator; KIP-98, KIP-360, KIP-447, KIP-664, KIP-890.
"""
