"""Lists ACLs, quotas, users and configs in pages."""

from collections.abc import Callable, Mapping
from typing import Any

from controller.server.responses import RESPONSE_BYTES_MAX
from klamm.config.dynamic_keys import redacted
from klamm.metadata.codec import to_proto
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import (
    AccessControlEntryRecord,
    ClientQuotaRecord,
    ConfigRecord,
    MetadataRecord,
    ResourceType,
    UserScramCredentialRecord,
)

RecordsByKey = Mapping[str, MetadataRecord]
"""The items to list, as metadata records indexed by a unique key. Pages are sorted by that key."""

Listing = Callable[[MetadataImage], RecordsByKey]
"""Selects the records of one kind from an image."""


def acls(image: MetadataImage) -> RecordsByKey:
    return {_key(*acl): AccessControlEntryRecord(acl) for acl in image.acls}


def quotas(image: MetadataImage) -> RecordsByKey:
    return {
        _key(*(text for part in entity for text in part), key): ClientQuotaRecord(
            entity, key, value
        )
        for entity, limits in image.quotas.items()
        for key, value in limits.items()
    }


def users(image: MetadataImage) -> RecordsByKey:
    """List users' SCRAM credentials, with the salts and keys removed."""
    return {
        _key(*user): UserScramCredentialRecord(
            user, credential._replace(salt=b"", stored_key=b"", server_key=b"")
        )
        for user, credential in image.scram.items()
    }


def configs(image: MetadataImage) -> RecordsByKey:
    """List all non-topic configs, hiding the same sensitive values as DescribeConfigs."""
    return {
        _key(kind.name, name, key): ConfigRecord(
            kind, name, key, redacted(key, value) if kind is ResourceType.BROKER else value
        )
        for (kind, name), values in image.configs.items()
        if kind is not ResourceType.TOPIC
        for key, value in values.items()
    }


def page(listing: Listing, image: MetadataImage, after: str, size: int) -> tuple[list[Any], str]:
    """Return up to `size` records that follow the key `after`, and the key to continue from.

    The returned key is empty on the last page. This sorts all the records, so call it in a thread.
    """
    records = listing(image)
    keys = sorted(each for each in records if each > after)
    found = list[Any]()
    size_bytes = 0
    for key in keys[:size]:
        record = to_proto(records[key])
        message = getattr(record, record.WhichOneof("record") or "")
        size_bytes += message.ByteSize()
        if found and size_bytes > RESPONSE_BYTES_MAX:
            break
        found.append(message)
    return found, keys[len(found) - 1] if len(found) < len(keys) else ""


def _key(*texts: object) -> str:
    return "\0".join(map(str, texts))
