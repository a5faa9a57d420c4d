"""Klamm's error types. An error's type tells you whether the change may have taken effect.

    KlammError
    ├── DefiniteError         it did not happen, and will not; a retry is safe
    │   ├── ApiError            the request was refused, with Kafka's error code and a message
    │   ├── NotControllerError  this node is not the active controller; nothing was appended
    │   ├── OverloadedError     a limit is reached; nothing was appended
    │   └── UnreachableError    no active controller was found in time; nothing was sent
    ├── UnknownRecordError    the metadata log has a record that cannot be read; the process ends
    ├── IndefiniteError       it may have happened, or may still happen
    │   └── CommitUnknownError  it was appended, but it is unknown whether it will be committed
    └── StorageError          a file cannot be used; each subclass is also definite or indefinite
        ├── ResourceShortageError  a full disk, or too many open files; the files are intact
        │   ├── NoSpaceError      definite: nothing was written
        │   └── UnflushedError    indefinite: it was written, but may not be durable yet
        ├── CorruptLogError     indefinite: the stored bytes are damaged
        │   └── LostRecordsError  so they were on the only complete replica; no copy is left
        └── StorageFailedError  indefinite: the disk has failed; a restart finds out what is there

`StartError` is for nodes that cannot start, because of their configuration or directory.
"""

import errno
from enum import Enum, IntEnum, auto

from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch, NodeId


class ErrorCode(IntEnum):
    """Kafka's error codes, with Kafka's names."""

    UNKNOWN_SERVER_ERROR = -1
    NONE = 0
    OFFSET_OUT_OF_RANGE = 1
    CORRUPT_MESSAGE = 2
    UNKNOWN_TOPIC_OR_PARTITION = 3
    INVALID_FETCH_SIZE = 4
    LEADER_NOT_AVAILABLE = 5
    NOT_LEADER_OR_FOLLOWER = 6
    REQUEST_TIMED_OUT = 7
    BROKER_NOT_AVAILABLE = 8
    REPLICA_NOT_AVAILABLE = 9
    MESSAGE_TOO_LARGE = 10
    STALE_CONTROLLER_EPOCH = 11
    OFFSET_METADATA_TOO_LARGE = 12
    NETWORK_EXCEPTION = 13
    COORDINATOR_LOAD_IN_PROGRESS = 14
    COORDINATOR_NOT_AVAILABLE = 15
    NOT_COORDINATOR = 16
    INVALID_TOPIC_EXCEPTION = 17
    RECORD_LIST_TOO_LARGE = 18
    NOT_ENOUGH_REPLICAS = 19
    NOT_ENOUGH_REPLICAS_AFTER_APPEND = 20
    INVALID_REQUIRED_ACKS = 21
    ILLEGAL_GENERATION = 22
    INCONSISTENT_GROUP_PROTOCOL = 23
    INVALID_GROUP_ID = 24
    UNKNOWN_MEMBER_ID = 25
    INVALID_SESSION_TIMEOUT = 26
    REBALANCE_IN_PROGRESS = 27
    INVALID_COMMIT_OFFSET_SIZE = 28
    TOPIC_AUTHORIZATION_FAILED = 29
    GROUP_AUTHORIZATION_FAILED = 30
    CLUSTER_AUTHORIZATION_FAILED = 31
    INVALID_TIMESTAMP = 32
    UNSUPPORTED_SASL_MECHANISM = 33
    ILLEGAL_SASL_STATE = 34
    UNSUPPORTED_VERSION = 35
    TOPIC_ALREADY_EXISTS = 36
    INVALID_PARTITIONS = 37
    INVALID_REPLICATION_FACTOR = 38
    INVALID_REPLICA_ASSIGNMENT = 39
    INVALID_CONFIG = 40
    NOT_CONTROLLER = 41
    INVALID_REQUEST = 42
    UNSUPPORTED_FOR_MESSAGE_FORMAT = 43
    POLICY_VIOLATION = 44
    OUT_OF_ORDER_SEQUENCE_NUMBER = 45
    DUPLICATE_SEQUENCE_NUMBER = 46
    INVALID_PRODUCER_EPOCH = 47
    INVALID_TXN_STATE = 48
    INVALID_PRODUCER_ID_MAPPING = 49
    INVALID_TRANSACTION_TIMEOUT = 50
    CONCURRENT_TRANSACTIONS = 51
    TRANSACTION_COORDINATOR_FENCED = 52
    TRANSACTIONAL_ID_AUTHORIZATION_FAILED = 53
    SECURITY_DISABLED = 54
    OPERATION_NOT_ATTEMPTED = 55
    KAFKA_STORAGE_ERROR = 56
    LOG_DIR_NOT_FOUND = 57
    SASL_AUTHENTICATION_FAILED = 58
    UNKNOWN_PRODUCER_ID = 59
    REASSIGNMENT_IN_PROGRESS = 60
    DELEGATION_TOKEN_AUTH_DISABLED = 61
    DELEGATION_TOKEN_NOT_FOUND = 62
    DELEGATION_TOKEN_OWNER_MISMATCH = 63
    DELEGATION_TOKEN_REQUEST_NOT_ALLOWED = 64
    DELEGATION_TOKEN_AUTHORIZATION_FAILED = 65
    DELEGATION_TOKEN_EXPIRED = 66
    INVALID_PRINCIPAL_TYPE = 67
    NON_EMPTY_GROUP = 68
    GROUP_ID_NOT_FOUND = 69
    FETCH_SESSION_ID_NOT_FOUND = 70
    INVALID_FETCH_SESSION_EPOCH = 71
    LISTENER_NOT_FOUND = 72
    TOPIC_DELETION_DISABLED = 73
    FENCED_LEADER_EPOCH = 74
    UNKNOWN_LEADER_EPOCH = 75
    UNSUPPORTED_COMPRESSION_TYPE = 76
    STALE_BROKER_EPOCH = 77
    OFFSET_NOT_AVAILABLE = 78
    MEMBER_ID_REQUIRED = 79
    PREFERRED_LEADER_NOT_AVAILABLE = 80
    GROUP_MAX_SIZE_REACHED = 81
    FENCED_INSTANCE_ID = 82
    ELIGIBLE_LEADERS_NOT_AVAILABLE = 83
    ELECTION_NOT_NEEDED = 84
    NO_REASSIGNMENT_IN_PROGRESS = 85
    GROUP_SUBSCRIBED_TO_TOPIC = 86
    INVALID_RECORD = 87
    UNSTABLE_OFFSET_COMMIT = 88
    THROTTLING_QUOTA_EXCEEDED = 89
    PRODUCER_FENCED = 90
    RESOURCE_NOT_FOUND = 91
    DUPLICATE_RESOURCE = 92
    UNACCEPTABLE_CREDENTIAL = 93
    INCONSISTENT_VOTER_SET = 94
    INVALID_UPDATE_VERSION = 95
    FEATURE_UPDATE_FAILED = 96
    PRINCIPAL_DESERIALIZATION_FAILURE = 97
    SNAPSHOT_NOT_FOUND = 98
    POSITION_OUT_OF_RANGE = 99
    UNKNOWN_TOPIC_ID = 100
    DUPLICATE_BROKER_REGISTRATION = 101
    BROKER_ID_NOT_REGISTERED = 102
    INCONSISTENT_TOPIC_ID = 103
    INCONSISTENT_CLUSTER_ID = 104
    TRANSACTIONAL_ID_NOT_FOUND = 105
    FETCH_SESSION_TOPIC_ID_ERROR = 106
    INELIGIBLE_REPLICA = 107
    NEW_LEADER_ELECTED = 108
    OFFSET_MOVED_TO_TIERED_STORAGE = 109
    FENCED_MEMBER_EPOCH = 110
    UNRELEASED_INSTANCE_ID = 111
    UNSUPPORTED_ASSIGNOR = 112
    STALE_MEMBER_EPOCH = 113
    MISMATCHED_ENDPOINT_TYPE = 114
    UNSUPPORTED_ENDPOINT_TYPE = 115
    UNKNOWN_CONTROLLER_ID = 116
    UNKNOWN_SUBSCRIPTION_ID = 117
    TELEMETRY_TOO_LARGE = 118
    INVALID_REGISTRATION = 119
    TRANSACTION_ABORTABLE = 120
    INVALID_RECORD_STATE = 121
    SHARE_SESSION_NOT_FOUND = 122
    INVALID_SHARE_SESSION_EPOCH = 123
    FENCED_STATE_EPOCH = 124
    INVALID_VOTER_KEY = 125
    DUPLICATE_VOTER = 126
    VOTER_NOT_FOUND = 127
    INVALID_REGULAR_EXPRESSION = 128
    REBOOTSTRAP_REQUIRED = 129
    STREAMS_INVALID_TOPOLOGY = 130
    STREAMS_INVALID_TOPOLOGY_EPOCH = 131
    STREAMS_TOPOLOGY_FENCED = 132
    SHARE_SESSION_LIMIT_REACHED = 133
    GROUP_DELETION_FAILED = 134
    STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED = 135
    CONTROLLER_ID_NOT_REGISTERED = 136


UNKNOWN_OUTCOMES = frozenset(
    {
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    }
)
"""After these errors, the requested change may have happened."""

NOTHING_CHANGED = "nothing was changed"
"""A broker's message for REQUEST_TIMED_OUT begins with this if the broker knows the outcome."""

NO_MAJORITY = "the quorum has no majority"
"""The message for a missing majority begins with this."""

NO_DESCRIPTOR = frozenset({errno.EMFILE, errno.ENFILE})
"""Too many open files, in this process or the whole system. Nothing was done."""

RAISE_LIMIT_ADVICE = "Raise the limit with ulimit -n, or with LimitNOFILE in a systemd service"
"""What to do after an error in NO_DESCRIPTOR."""


class TimeoutCause(Enum):
    """The causes that a broker can give in its message for REQUEST_TIMED_OUT."""

    NOTHING_CHANGED = auto()
    NO_MAJORITY = auto()


def timeout_causes(message: str | None) -> set[TimeoutCause]:
    """Extract the causes from an error message, which is all that Kafka's protocol carries. This is
    the only code that makes decisions based on Klamm's own display text."""
    causes = set[TimeoutCause]()
    if message and message.startswith(NOTHING_CHANGED):
        causes.add(TimeoutCause.NOTHING_CHANGED)
    if message and NO_MAJORITY in message:
        causes.add(TimeoutCause.NO_MAJORITY)
    return causes


def lacks_descriptor(error: BaseException | None) -> bool:
    """Whether an operation failed only because too many files are open, and can be retried."""
    if isinstance(error, ResourceShortageError):
        error = error.__cause__
    return isinstance(error, OSError) and error.errno in NO_DESCRIPTOR


class KlammError(Exception):
    """The base class of Klamm's errors."""


class DefiniteError(KlammError):
    """The requested change did not happen, and will not."""


class UnknownRecordError(KlammError):
    """A record of the metadata log is damaged, or was written by a later version."""


class IndefiniteError(KlammError):
    """The requested change may have happened, or may still happen."""


API_MESSAGE_CHARACTERS_MAX = 1_000
"""The limit for an ApiError's message, which may quote the request. A string in Kafka's protocol
holds at most 32,767 bytes, and a response may contain a thousand messages."""


class ApiError(DefiniteError):
    """A request was refused. `code` is for clients, and `message` for people."""

    def __init__(self, code: ErrorCode, message: str) -> None:
        if len(message) > API_MESSAGE_CHARACTERS_MAX:
            message = f"{message[: API_MESSAGE_CHARACTERS_MAX - 1]}…"
        super().__init__(f"{code.name}: {message}")
        self.code = code
        self.message = message


class NotControllerError(DefiniteError):
    """This node is not the active controller; nothing was appended. Try `leader`."""

    def __init__(self, leader: NodeId = NO_NODE, epoch: Epoch = NO_EPOCH, why: str = "") -> None:
        """`why` says why no leader is known."""
        unknown = why or "the leader is unknown"
        where = unknown if leader == NO_NODE else f"the leader is {leader}"
        super().__init__(f"not the active controller in epoch {epoch}; {where}")
        self.leader = leader
        self.epoch = epoch


class OverloadedError(DefiniteError):
    """The limit that the message names was reached; nothing was appended."""


class UnreachableError(DefiniteError):
    """No controller responded, or there was no leader, within the timeout; nothing was sent."""


class NoMajorityError(UnreachableError):
    """Too few controllers are running, or can reach each other, to elect a leader; nothing was
    sent."""


class NoMetadataError(UnreachableError):
    """The controllers that answered a query have not applied any metadata since they started, so
    they cannot tell whether the cluster is empty."""


class HandshakeError(UnreachableError):
    """The controllers are reachable, but TLS fails, because a certificate is missing or invalid. A
    retry would not help."""


class WrongClusterError(DefiniteError):
    """An address leads to a different cluster than the call was meant for; nothing was changed
    there."""


class RolledBackError(DefiniteError):
    """A watch found that its cluster has gone back to an earlier state, so events that it already
    delivered may have been undone."""

    def __init__(self, evidence: str) -> None:
        super().__init__(
            f"the cluster has gone back to an earlier state ({evidence}): its volumes were rolled "
            "back, or it was restored. Discard what this watch has delivered, and start a new "
            "watch"
        )


class CommitUnknownError(IndefiniteError):
    """A change was sent or its records were appended, and they may still be committed."""

    def with_advice(self) -> str:
        """The message for the user of a command."""
        advice = "The change may have been applied, or may still be: check before retrying."
        return f"{str(self).rstrip('.')}. {advice}"


class StorageError(KlammError):
    """A file cannot be used. Only the subclasses are raised: they say why, and whether the change
    may have happened. `klamm.storage.disk_errors` chooses the subclass for an OSError."""


class StorageFailedError(StorageError, IndefiniteError):
    """Reading, writing, syncing or renaming a file failed, or the running process cannot recover
    from a file's state, as when a snapshot turns out to be damaged while it is being loaded.

    After a failed write or sync, the file's content is unknown, and a retry may report success for
    pages that the kernel has dropped. The process therefore stops using the file, and recovery
    finds out what was written after a restart.
    """


DISK_FULL = "disk full"
TOO_MANY_OPEN_FILES = "too many open files"
"""The two values of `ResourceShortageError.reason`."""


class ResourceShortageError(StorageError):
    """The disk is full, or too many files are open. The files are intact, and the operation can be
    repeated as soon as the shortage is over. Only the subclasses are raised."""

    def __init__(
        self, path: str, needed_bytes: int = 0, error: OSError | None = None, detail: str = ""
    ) -> None:
        """`needed_bytes` is 0 if the size is unknown. `detail` replaces it in the message."""
        self.reason = TOO_MANY_OPEN_FILES if lacks_descriptor(error) else DISK_FULL
        if lacks_descriptor(error):
            super().__init__(
                f"too many open files, so {path} cannot be opened. {RAISE_LIMIT_ADVICE}"
            )
        elif detail or needed_bytes:
            detail = detail or f"{needed_bytes} bytes needed"
            super().__init__(f"no space left for {path}: {detail}")
        else:
            super().__init__(f"no space left for {path}")
        self.path = path


class NoSpaceError(ResourceShortageError, DefiniteError):
    """There was no space for a write, or no file descriptor for a read. Nothing was written."""


class UnflushedError(ResourceShortageError, IndefiniteError):
    """A shortage kept a log from being flushed, or its indexes or checkpoint from being written.
    The records are in the log, but they may not be durable until a later flush succeeds."""


class CorruptLogError(StorageError, IndefiniteError):
    """Stored bytes are damaged in a way that a crash does not explain."""

    def __init__(self, path: str, position: int, reason: str) -> None:
        super().__init__(f"{path} is damaged at byte {position}: {reason}")
        self.path = path
        self.position = position
        self.reason = reason


class LostRecordsError(CorruptLogError):
    """These records were already damaged on the only complete replica when this replica fetched
    them."""


class CommandError(KlammError):
    """A command or a fixture method cannot do what the user asked, for example because there is no
    such node or a file cannot be read.

    The message says, in complete sentences, what is wrong, which values are allowed, and what the
    user can do.
    """


class StartError(CommandError):
    """A node, cluster or client cannot start, because its configuration is invalid, its directory
    is unusable, or its port is in use."""
