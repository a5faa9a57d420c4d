"""Pings between nodes, which tell a lost machine from a busy one.

A machine that is frozen, or has lost its power or its network, closes no connection. Short
heartbeats would notice that, but also every pause of a busy event loop. gRPC's own threads respond
to pings whatever Python is doing. So nodes keep an extra connection with frequent pings, which gRPC
closes as soon as one response is late.

    controller ──▶ the liveness port of each other controller
    broker     ──▶ the liveness port of each controller

These connections carry no data, so no ping waits for a large message. All other connections keep
their long timeouts (`channel`). What follows from the end of a broker's pings is decided in
`controller/active/failure_detector.py`.

Source: Leners et al., Detecting failures in distributed systems with the Falcon spy network
(SOSP 2011).
"""

PING_INTERVAL_MS = 150
"""The interval of the server's pings."""

SILENCE_MS = 250
"""The caller sends a ping if it has received none for this time. That has to be rare, because gRPC
lets a caller send only one ping per second."""

PING_TIMEOUT_MS = 400
"""A connection is closed if a ping has no response for this time. A link on which connecting takes
longer than this is too slow for pings, and only the usual timeouts apply to it."""

RETRY_MS = 1_000
"""The pause after an attempt to connect has failed or taken too long."""

HEARTBEAT_INTERVAL_MS = 200
"""The interval of a broker's heartbeats, unless it has Kafka's timing and wants no lease. Also
without pings, since the controller may see them end later than the broker does."""

LEASE_MS = 400
"""The duration of a broker's lease, in which it acknowledges `acks=1` without its followers."""

_TIMEOUTS = (
    ("grpc.keepalive_timeout_ms", PING_TIMEOUT_MS),
    ("grpc.http2.ping_timeout_ms", PING_TIMEOUT_MS),
)
SERVER_OPTIONS = (
    *_TIMEOUTS,
    ("grpc.keepalive_time_ms", PING_INTERVAL_MS),
    ("grpc.http2.min_ping_interval_without_data_ms", SILENCE_MS // 2),
)
CHANNEL_OPTIONS = (
    *_TIMEOUTS,
    ("grpc.keepalive_time_ms", SILENCE_MS),
    # A channel without calls would close its connection after 30 minutes, as if the node were lost.
    ("grpc.client_idle_timeout_ms", 2**31 - 1),
)
