"""Which responses a broker may send only when it is sure that its state is current.

A coordinator can be replaced a second or more before it finds out. That does no harm to a request
that writes something, because a replaced leader cannot commit. A refusal writes nothing, though, so
it could be based on state that the next coordinator has already changed.

The rule: **if an error depends on the coordinator's state, and clients do not recover from it by
themselves, it is sent only after the commit of a record that was appended after the request
arrived.** No in-sync replica can have been the leader before it copied that record, so no other
coordinator existed when the request arrived. If the record cannot be committed, the client gets a
retriable error instead, and looks for the coordinator again. `CoordinatedPartition.confirm` does
the waiting. It needs only the partition's replicas, so zombies are still fenced while the
controllers are down.

One confirmed error is reused: once a producer epoch has been fenced, the batches that are waiting
behind the rejected one get the same error (see `broker.transactions.verification`).

**Committed offsets need a proof as well**, because an application resumes there. Monitors ask for
them all the time, so that proof writes no record (`broker.replica.leader_proofs`).

Share groups need nothing more: ReadShareGroupState commits a new state epoch before it responds,
and a share consumer has no position to reset.

Everything else is sent immediately:

- Errors about the request itself, such as INVALID_REQUEST or INVALID_TRANSACTION_TIMEOUT.
- Errors after which a client retries or rejoins, such as CONCURRENT_TRANSACTIONS,
  REBALANCE_IN_PROGRESS, UNKNOWN_MEMBER_ID or FENCED_MEMBER_EPOCH.
- The results of all other requests that only read, such as DescribeGroups or
  DescribeShareGroupOffsets. These are never confirmed, so "not found" is just as recent as any
  other result.
"""

from klamm.common.errors import ErrorCode

FINAL_TRANSACTION_ERRORS = frozenset(
    {
        ErrorCode.PRODUCER_FENCED,
        ErrorCode.INVALID_PRODUCER_EPOCH,
        ErrorCode.INVALID_PRODUCER_ID_MAPPING,
        ErrorCode.INVALID_TXN_STATE,
        ErrorCode.TRANSACTION_ABORTABLE,
    }
)
"""The errors that end a producer or its transaction."""

FINAL_GROUP_ERRORS = frozenset(
    {
        ErrorCode.FENCED_INSTANCE_ID,
        ErrorCode.UNRELEASED_INSTANCE_ID,
        ErrorCode.GROUP_MAX_SIZE_REACHED,
        ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
        ErrorCode.GROUP_ID_NOT_FOUND,
        ErrorCode.NON_EMPTY_GROUP,
        ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC,
    }
)
"""The errors that end a member of a group, or an administrator's change."""

MEMBERSHIP_ERRORS = frozenset(
    {ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION, ErrorCode.STALE_MEMBER_EPOCH}
)
"""A consumer recovers from these errors by rejoining. They are final only for callers that cannot:
a producer that commits a member's offsets, a client that commits without having joined the group,
and an administrator who removes a member."""

FINAL_SHARE_STATE_ERRORS = frozenset(
    {ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.FENCED_STATE_EPOCH}
)
"""A share group has no state for a partition, or that state was reset."""
