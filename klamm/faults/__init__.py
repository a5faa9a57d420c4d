"""Request faults, with which a test chooses which client requests fail and how.

a test, or `klamm up` ──▶ FaultService ◀── one connection each ──▶ brokers
                           counts                                  match requests

fault       the definition of a fault: the requests that it selects, and their outcome
matching    finds the topics, partitions, groups … of a request that a fault affects
recorded    what brokers report to tests, such as the requests that they received
messages    the messages between the FaultService and brokers, and their encoding
added_time  the time that a test has added to the age of stored data

The FaultService is in `klamm_tools/local_cluster/processes/fault_service.py`.
"""
