"""The timing of QuorumService.CheckIn, which brokers and controllers have to agree on."""

WAIT_MS = 4_000
"""How long a controller that has a leader holds a check-in. The broker then sends the next one."""

LEADERLESS_WAIT_MS = 500
"""The same without a leader, when the broker may still be applying the last one's records."""

VALID_MS = 6_000
"""How long a controller goes by a check-in, and how long a broker waits for the response."""
