"""Random histories of the metadata, in which each record is valid after those before it."""

import random
from uuid import UUID

from klamm.common.ids import NO_NODE, DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch, TopicId
from klamm.metadata import assignment_counts
from klamm.metadata.access import (
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
    ScramCredential,
    ScramMechanism,
)
from klamm.metadata.delta import replay
from klamm.metadata.features import TRANSACTION_VERSION, SupportedFeature
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.metadata.records import (
    AccessControlEntryRecord,
    BrokerRegistrationChangeRecord,
    ClientQuotaRecord,
    ClusterUidRecord,
    ConfigRecord,
    Endpoint,
    FeatureLevelRecord,
    MetadataRecord,
    NoOpRecord,
    PartitionChange,
    PartitionChangeRecord,
    PartitionImage,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RemoveTopicRecord,
    ResourceType,
    TopicRecord,
    TopicsAlteredRecord,
    UnregisterBrokerRecord,
    UserScramCredentialRecord,
)


def history(
    rng: random.Random, length: int, image: MetadataImage = EMPTY
) -> tuple[list[MetadataRecord], MetadataImage]:
    """Returns records, and the resulting image. Each record is applied by itself."""
    found: list[MetadataRecord] = []
    for _ in range(length):
        record = _next(rng, image)
        found.append(record)
        end = OffsetAndEpoch(Epoch(1), Offset(image.provenance.offset + 1))
        image = replay(image, (record,), end)
    return found, image


def _next(rng: random.Random, image: MetadataImage) -> MetadataRecord:
    match rng.randrange(14):
        case 0:
            return _register(rng)
        case 1 if image.brokers:
            broker = image.brokers[rng.choice(sorted(image.brokers))]
            if rng.random() < 0.3:
                return UnregisterBrokerRecord(
                    broker_id=broker.broker_id, broker_epoch=broker.broker_epoch
                )
            return BrokerRegistrationChangeRecord(
                broker_id=broker.broker_id,
                broker_epoch=broker.broker_epoch,
                fenced=rng.choice([None, True, False]),
                in_controlled_shutdown=rng.choice([None, True]),
            )
        case 2 | 3:
            name = f"topic{'._'[rng.randrange(2)]}{rng.randrange(12)}"
            if name in image.topics.by_name:
                return RemoveTopicRecord(topic_id=image.topics.by_name[name])
            return TopicRecord(topic_id=TopicId(UUID(int=rng.getrandbits(128))), name=name)
        case 4 | 5 if image.topics.by_name:
            return _partitions(rng, image)
        case 6:
            named = rng.choice(["", "1", *sorted(image.topics.by_name)])
            return ConfigRecord(
                resource_type=ResourceType.BROKER if len(named) < 2 else ResourceType.TOPIC,
                resource_name=named,
                key=f"key.{rng.randrange(3)}",
                value=rng.choice([None, "", "1", "ü"]),
            )
        case 7:
            next_id = image.next_producer_id + 1 + rng.randrange(1_000)
            return ProducerIdsRecord(
                broker_id=NodeId(1), broker_epoch=Offset(0), next_producer_id=next_id
            )
        case 8:
            return FeatureLevelRecord(name=TRANSACTION_VERSION, level=rng.randrange(3))
        case 9:
            entity = (("client-id", rng.choice(["", "a"])), ("user", rng.choice(["", "ü"])))
            return ClientQuotaRecord(
                entity=entity[rng.randrange(2) :],
                key=f"key.{rng.randrange(2)}",
                value=rng.choice([None, 0.5, 1.0, 2.0**62]),
            )
        case 10:
            return AccessControlEntryRecord(_acl(rng), removed=rng.random() < 0.4)
        case 11:
            credential = ScramCredential(rng.randbytes(2), b"stored", b"server", 4_096)
            user = (rng.choice(["ada", "bob"]), rng.choice(list(ScramMechanism)))
            return UserScramCredentialRecord(user, rng.choice([None, credential]))
        case 12 if image.cluster_uid is None:
            return ClusterUidRecord(UUID(int=rng.getrandbits(128)))
        case 12:
            return assignment_counts.next_record(image.assignment_counts, 2**64 - rng.randint(1, 3))
        case 13 if image.topics.by_name:
            return TopicsAlteredRecord(tuple(sorted(image.topics.by_name)[:: rng.randint(1, 3)]))
    return NoOpRecord()


def _acl(rng: random.Random) -> AccessControlEntry:
    return AccessControlEntry(
        resource_type=rng.choice([AclResourceType.TOPIC, AclResourceType.CLUSTER]),
        resource_name=rng.choice(["*", "a"]),
        pattern_type=PatternType.LITERAL,
        principal="User:ada",
        host="*",
        operation=AclOperation.READ,
        permission=rng.choice([Permission.ALLOW, Permission.DENY]),
    )


def _register(rng: random.Random) -> RegisterBrokerRecord:
    at = Endpoint(name="PLAINTEXT", host=f"host-{rng.randrange(9)}", port=rng.randrange(65_536))
    broker_id = NodeId(rng.randrange(4))
    incarnation = rng.getrandbits(128)
    return RegisterBrokerRecord(
        broker_id=broker_id,
        incarnation_id=UUID(int=incarnation),
        endpoints=(at,) * rng.randrange(3),
        rack=rng.choice([None, "", "a"]),
        log_dirs=tuple(DirectoryId(UUID(int=number + 1)) for number in range(rng.randrange(3))),
        features=(SupportedFeature("f", 0, 3), SupportedFeature("g", 2, 2))[incarnation % 3 :],
        history_id=UUID(int=incarnation % 2),
    )


def _partitions(rng: random.Random, image: MetadataImage) -> MetadataRecord:
    topic = image.topics.by_id[image.topics.by_name[rng.choice(sorted(image.topics.by_name))]]
    nodes = tuple(NodeId(number) for number in rng.sample(range(5), 3))
    count = len(topic.partitions)
    if count and rng.random() < 0.5:
        change = PartitionChange(
            partition=rng.randrange(count),
            isr=rng.choice([None, nodes[:1]]),
            leader=rng.choice([None, NO_NODE, nodes[0]]),
            replicas=rng.choice([None, nodes]),
            adding=rng.choice([None, (), nodes[:1]]),
            removing=rng.choice([None, (), nodes[1:]]),
        )
        return PartitionChangeRecord(topic_id=topic.topic_id, changes=(change,))
    new = tuple(
        PartitionImage(partition=count + number, replicas=nodes, isr=nodes, leader=nodes[0])
        for number in range(rng.choice([1, 3, 130]))
    )
    return PartitionRecord(topic_id=topic.topic_id, partitions=new)
