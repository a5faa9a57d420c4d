"""Faults of requests: a test says which requests of clients fail, and how.

a test, or `klamm up` ──▶ FaultService ◀── one connection each ──▶ brokers
                           counts                                  match requests

fault       the value: which requests, and what happens to them; also as JSON
matching    finds the topics, partitions, groups … of a request that a fault affects
recorded    a request of a client, for tests that want all of them
messages    what the FaultService and brokers send each other, and its encoding
added_time  how much older a test has made what brokers have stored

The FaultService is in `klamm/cluster/fault_service.py`.
"""
