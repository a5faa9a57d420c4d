"""Fetch sessions: what a broker remembers about the partitions that a client fetches.

Every fetch runs in one of four kinds of session, much like Kafka's FetchContext:

    kind                used by                             reads                returns
    IncrementalSession  a consumer that requests a session  changed partitions   changed partitions
    FollowerSession     a follower that requests a session  changes, in batches  changed partitions
    ConnectionSession   a consumer that does not            changed partitions   all partitions
    OneShotSession      any other fetch                     all partitions       all partitions

`broker/api/fetch.py` reads the partitions in the same way for all four.

    session      the interface, and the state that all kinds share
    incremental  IncrementalSession and FollowerSession (KIP-227)
    full         ConnectionSession and OneShotSession
    caches       finds or creates the session for a request, and evicts sessions
    load_budget  limits the loads of old data to what fits in a response
"""
