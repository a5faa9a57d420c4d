"""Measures clients' usage and computes how long to throttle those over their quota (KIP-219).

When a response is ready, its cost is added to the client's rate. If the rate exceeds the quota, the
broker sends the response immediately with a throttle time, and stops reading from the connection
for that long.

    rate.py         rates over a sliding window
    clients.py      quotas of users and client ids: bytes, request time and partition changes
    connections.py  rates of new connections, per address and in total
    replication.py  how fast replicas are copied (KIP-73); see `broker/replica/throttles.py`

`broker/listener/throttle.py` enforces client quotas, and `klamm/metadata/quotas.py` looks up
which quota applies to a client.
"""
