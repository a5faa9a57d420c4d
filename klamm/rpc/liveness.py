"""Uses gRPC pings to tell a lost machine from a busy one, and defines the detection timeouts.

A machine that freezes, or loses power or its network, does not close its connections. A short
heartbeat timeout would detect that, but would also fire whenever the event loop was busy. gRPC's
own threads answer pings regardless of what Python is doing. Nodes therefore keep an extra
connection with frequent pings, which gRPC closes as soon as one reply is late.

    controller ──▶ the liveness port of each other controller
    broker     ──▶ the liveness port of each controller

These connections carry no data, so no ping waits for a large message. All other connections keep
their long timeouts (`channel`).

Pings may also end because something else keeps gRPC's threads busy. So a node counts as lost only
if its pings have ended and it is silent on its usual connection, too. For brokers, that is decided
in `controller/active/failure_detector.py`; for the leader of the quorum, in
`controller/quorum/wire/peers.py`.

Source: Leners et al., Detecting failures in distributed systems with the Falcon spy network
(SOSP 2011).
"""

# ── Pings ─────────────────────────────────────────────────────────────────────────────────────────

PING_INTERVAL_MS = 150
"""The interval of the server's pings."""

CALLER_PING_AFTER_MS = 250
"""The caller sends a ping if it has received none for this long. That must be rare, because gRPC
lets a caller send only one ping per second."""

PING_TIMEOUT_MS = 400
"""A connection is closed if a ping has no response for this time. A link on which connecting takes
longer than this is too slow for pings, and only the usual timeouts apply to it."""

PINGS_END_MS = CALLER_PING_AFTER_MS + PING_TIMEOUT_MS
"""The longest time between losing a machine and the other end closing the connection."""

PINGS_RETRY_MS = 1_000
"""The pause after a controller has responded, but its liveness port could not be used."""

PINGS_REOPEN_MS = 250
"""The minimum time between the end of a broker's pings and declaring it lost. A healthy broker
reconnects within this time, and if it is the controller that is cut off, the other brokers' pings
end too."""

PINGS_TOGETHER_MS = 1_000
"""Pings of several brokers that end within this time may have ended for the same reason."""

PINGS_RETURN_MS = 3_000
"""How long a node expects pings to return before it falls back on the usual timeouts. TCP backs
off for each connection separately, so one may work seconds before another does."""

# ── Silence ───────────────────────────────────────────────────────────────────────────────────────

HEARTBEAT_INTERVAL_MS = 200
"""The interval between a broker's heartbeats, unless it uses Kafka's timing and wants no lease. It
applies even without pings, since the controller may see them end later than the broker does."""

BROKER_SILENCE_MS = 850
"""A broker whose pings have ended is lost this long after its last heartbeat."""

FIRST_CONTACT_MS = 500
"""How long a new active controller waits to hear from a broker, before it lets another process with
the same log directory take over the broker's id."""

FOLLOWER_FETCH_WAIT_MS = 200
"""The longest that the quorum's leader holds a fetch that finds no records, unless it uses Kafka's
timing."""

LEADER_SILENCE_MS = 500
"""A leader whose pings have ended is lost when a fetch has had no response for this time."""

# ── Proof of death ────────────────────────────────────────────────────────────────────────────────

PROBE_TIMEOUT_MS = 1_000
"""For one attempt to connect to a broker's Kafka port."""

PROBE_PAUSES_MS = (0, 5, 20, 50, 100, 200)
"""The pauses between attempts to find that port closed, since a dying process may close it last."""

# ── Leases ────────────────────────────────────────────────────────────────────────────────────────

LEASE_MS = 400
"""The duration of a broker's lease, in which it acknowledges `acks=1` without its followers."""

LEASE_COPY_MS = 100
"""How long after a lease ends the followers have to copy what their leader acknowledged."""

LEASE_WANTED_MS = 10_000
"""A broker asks for a lease for this long after it last needed one. Each lease costs the
controllers a round of messages among themselves."""

SESSION_GRACE_MS = 500
"""A broker is still in session for this long after it has lost the active controller, so that
clients get no errors while another one is elected."""

# ── How they relate ───────────────────────────────────────────────────────────────────────────────

REPLACED_MS = 1_500
"""The promise of docs/explanation/failover.md: a lost machine is replaced within this time."""

_RETRANSMIT_MS = 200
"""Linux sends a lost packet again after this time at the earliest, and then after twice as long."""

_ELECTION_MS = 200
"""An allowance for an election and the commit of one decision."""

assert PING_INTERVAL_MS < CALLER_PING_AFTER_MS, "callers would ping more often than gRPC allows"
assert _RETRANSMIT_MS < PING_TIMEOUT_MS, "one lost packet would end the pings"
assert PING_INTERVAL_MS < PINGS_REOPEN_MS, (
    "a controller that is cut off would fence one broker before the pings of the others have ended"
)
assert PINGS_END_MS < PINGS_TOGETHER_MS, (
    "one cut would count as the loss of one broker after another"
)
assert PING_TIMEOUT_MS + PINGS_RETRY_MS < PINGS_RETURN_MS, (
    "one failed attempt to connect would make a controller give up a broker's pings"
)
assert HEARTBEAT_INTERVAL_MS + 3 * _RETRANSMIT_MS < BROKER_SILENCE_MS, (
    "a heartbeat that is retransmitted twice would come too late"
)
assert FOLLOWER_FETCH_WAIT_MS + _RETRANSMIT_MS < LEADER_SILENCE_MS, (
    "an idle leader whose response is retransmitted once would count as silent"
)
assert HEARTBEAT_INTERVAL_MS < LEASE_MS, "a lease would end before it is renewed"
assert LEASE_MS + LEASE_COPY_MS <= BROKER_SILENCE_MS, "a lease would delay the fencing"
assert FIRST_CONTACT_MS <= LEASE_MS + LEASE_COPY_MS, (
    "a partition leader that restarts with the controllers would wait longer than for its lease"
)
assert _ELECTION_MS < SESSION_GRACE_MS, "clients would get errors during an election"
assert max(BROKER_SILENCE_MS, PINGS_END_MS + PINGS_REOPEN_MS) + _ELECTION_MS <= REPLACED_MS, (
    "a broker would be replaced too late"
)
assert (
    max(LEADER_SILENCE_MS, PINGS_END_MS) + _ELECTION_MS + LEASE_MS + LEASE_COPY_MS <= REPLACED_MS
), "a broker that is lost with the active controller would be replaced too late"

# ── gRPC's options ────────────────────────────────────────────────────────────────────────────────

_TIMEOUTS = (
    ("grpc.keepalive_timeout_ms", PING_TIMEOUT_MS),
    ("grpc.http2.ping_timeout_ms", PING_TIMEOUT_MS),
)
SERVER_OPTIONS = (
    *_TIMEOUTS,
    ("grpc.keepalive_time_ms", PING_INTERVAL_MS),
    ("grpc.http2.min_ping_interval_without_data_ms", CALLER_PING_AFTER_MS // 2),
)
CHANNEL_OPTIONS = (
    *_TIMEOUTS,
    ("grpc.keepalive_time_ms", CALLER_PING_AFTER_MS),
    # A channel without calls would close its connection after 30 minutes, as if the node were lost.
    ("grpc.client_idle_timeout_ms", 2**31 - 1),
)

FOLLOWER_SILENCE_MS = 10_000
"""A partition leader resigns when all of its broker's followers have been silent for this long.
That is longer than the default session timeout, so dead followers are fenced first."""
