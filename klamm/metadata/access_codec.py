"""Converts records of ACLs and SCRAM credentials to protobuf and back. See `codec`."""

from klamm.metadata.access import (
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
    ScramCredential,
    ScramMechanism,
)
from klamm.metadata.records import AccessControlEntryRecord, UserScramCredentialRecord
from klamm.v1 import records_pb2 as pb


def entry_to_proto(record: AccessControlEntryRecord) -> pb.MetadataRecord:
    return pb.MetadataRecord(
        access_control_entry=pb.AccessControlEntryRecord(
            **record.entry._asdict(), removed=record.removed
        )
    )


def read_entry(message: pb.AccessControlEntryRecord) -> AccessControlEntryRecord:
    """Convert the message of an ACL to its record.

    Raises:
        ValueError: This version does not know one of the numbers.
    """
    entry = AccessControlEntry(
        resource_type=AclResourceType(message.resource_type),
        resource_name=message.resource_name,
        pattern_type=PatternType(message.pattern_type),
        principal=message.principal,
        host=message.host,
        operation=AclOperation(message.operation),
        permission=Permission(message.permission),
    )
    return AccessControlEntryRecord(entry, message.removed)


def credential_to_proto(record: UserScramCredentialRecord) -> pb.MetadataRecord:
    (user, mechanism), credential = record
    message = pb.UserScramCredentialRecord(user=user, mechanism=mechanism)
    if credential is not None:
        message.salt = credential.salt
        message.stored_key = credential.stored_key
        message.server_key = credential.server_key
        message.iterations = credential.iterations
    return pb.MetadataRecord(user_scram_credential=message)


def read_credential(message: pb.UserScramCredentialRecord) -> UserScramCredentialRecord:
    """Convert the message of a SCRAM credential to its record.

    Raises:
        ValueError: As `read_entry`.
    """
    credential = None
    if message.iterations:
        credential = ScramCredential(
            message.salt, message.stored_key, message.server_key, message.iterations
        )
    elif message.salt or message.stored_key or message.server_key:
        raise ValueError("a removed credential must have no other fields")
    return UserScramCredentialRecord((message.user, ScramMechanism(message.mechanism)), credential)
