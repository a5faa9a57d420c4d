"""Quotas: measures what clients use, and for how long a client over its quota has to wait
(KIP-219).

    a response is ready ─▶ its cost is added to the client's rate ─▶ over the quota? The response
    is sent at once with a throttle time, during which nothing is read from the connection

    rate.py         rates over a sliding window
    clients.py      quotas of users and client ids: bytes, request time and partition changes
    connections.py  rates of new connections, for each address and in all
    replication.py  how fast replicas are copied (KIP-73); see `broker/replica/throttles.py`

`broker/listener/throttle.py` applies those of clients. `klamm/common/metadata/quotas.py` finds the
quota of a client.
"""
