"""Pings between nodes, which tell a lost machine from a busy one.

A machine that is frozen, or has lost its power or its network, closes no connection. Short
heartbeats would notice that, but also every pause of a busy event loop. gRPC's own threads respond
to pings whatever Python is doing. So nodes keep an extra connection with frequent pings, which gRPC
closes as soon as one response is late.

    controller ──▶ the liveness port of each other controller
    broker     ──▶ the liveness port of the active controller

These connections carry no data, so no ping waits for a large message. All other connections keep
their long timeouts (`channel`).

    last heartbeat ├── LEASE_MS ──▶┤ the broker waits for all in-sync replicas, even with acks=1
                   ├── FENCE_AFTER_MS ──────────▶┤ it is fenced, if its pings have stopped, too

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

HEARTBEAT_INTERVAL_MS = 125
"""The interval of a broker's heartbeats while it holds a connection with pings."""

LEASE_MS = 400
"""If the controller has responded to a heartbeat, it does not fence the broker for at least this
time from when the heartbeat was sent, unless both of the broker's connections are closed, as when
its process ends. Then it is fenced after `klamm.broker.session.grace.ms`."""

FENCE_AFTER_MS = 700
"""A broker without a connection with pings is fenced this long after its last heartbeat. In the
time between the end of its lease and this, followers copy what it has acknowledged alone."""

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
