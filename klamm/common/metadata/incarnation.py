"""Where the metadata have the cluster's incarnation id (`klamm.common.identity`).

It is a config of the metadata log's own topic, which no request can read or change. Unlike a new
record or field, a config is kept in the snapshots and backups of older versions, too.
"""

from uuid import UUID

from klamm.common.ids import format_uuid
from klamm.common.metadata.image import MetadataImage
from klamm.common.metadata.records import ConfigRecord, MetadataRecord, ResourceType
from klamm.common.metadata.topic_names import METADATA_TOPIC

KEY = "cluster.incarnation.id"


def record(incarnation_id: UUID) -> ConfigRecord:
    """The record that gives a cluster its incarnation id."""
    return ConfigRecord(ResourceType.TOPIC, METADATA_TOPIC, KEY, format_uuid(incarnation_id))


def of_record(candidate: MetadataRecord) -> str:
    """The id that a record sets; empty for all other records."""
    match candidate:
        case ConfigRecord(ResourceType.TOPIC, name, key, str(value)):
            return value if (name, key) == (METADATA_TOPIC, KEY) else ""
    return ""


def of_image(image: MetadataImage) -> str:
    """The cluster's id; empty if the image has none."""
    return image.config(ResourceType.TOPIC, METADATA_TOPIC).get(KEY, "")
