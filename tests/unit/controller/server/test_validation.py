"""The validation of requests names each invalid field and the allowed values."""

from collections.abc import Mapping

import pytest

from broker.listener.pieces import PIECE_ELEMENTS_MAX
from controller.server import validation
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import controller_pb2 as control
from klamm.v1 import records_pb2

ID = b"0123456789abcdef"
LONG = "x" * 1_025
ENDPOINT = records_pb2.Endpoint(name="PLAINTEXT", host="b1", port=9092)


def names(*given: str) -> list[admin.NewTopic]:
    return [admin.NewTopic(name=name) for name in given]


@pytest.mark.parametrize(
    ("found", "fields"),
    [
        # Valid requests.
        (validation.create_topics(admin.CreateTopicsRequest(topics=names("a", "b"))), []),
        (validation.create_topics(admin.CreateTopicsRequest()), []),
        # Values that are too large or too long.
        (validation.create_topics(admin.CreateTopicsRequest(timeout_ms=600_001)), ["timeout_ms"]),
        (validation.create_topics(admin.CreateTopicsRequest(principal="x" * 1_025)), ["principal"]),
        (
            validation.create_topics(admin.CreateTopicsRequest(request_id="x" * 1_025)),
            ["request_id"],
        ),
        # An invalid name gets an error in its own result, unless it is too long for the response.
        (validation.create_topics(admin.CreateTopicsRequest(topics=names("x" * 1_024))), []),
        (
            validation.create_topics(admin.CreateTopicsRequest(topics=names(LONG))),
            ["topics[0].name"],
        ),
        (
            validation.delete_topics(
                admin.DeleteTopicsRequest(topics=[admin.TopicReference(name=LONG)])
            ),
            ["topics[0].name"],
        ),
        (
            validation.incremental_alter_configs(
                admin.IncrementalAlterConfigsRequest(
                    resources=[
                        admin.AlterConfigResource(
                            resource_type=records_pb2.CONFIG_RESOURCE_TYPE_TOPIC,
                            resource_name=LONG,
                        )
                    ]
                )
            ),
            ["resources[0].resource_name"],
        ),
        (
            validation.create_topics(
                admin.CreateTopicsRequest(topics=names(*(str(number) for number in range(1_001))))
            ),
            ["topics"],
        ),
        (
            validation.create_topics(
                admin.CreateTopicsRequest(
                    topics=[admin.NewTopic(name="a", configs={"k": "x" * 32_769})]
                )
            ),
            ["topics[0].configs['k']"],
        ),
        # A topic must have a name or an id.
        (
            validation.delete_topics(
                admin.DeleteTopicsRequest(
                    topics=[
                        admin.TopicReference(name="a"),
                        admin.TopicReference(topic_id=ID),
                        admin.TopicReference(),
                        admin.TopicReference(topic_id=b"short"),
                    ]
                )
            ),
            ["topics[2]", "topics[3].topic_id"],
        ),
        # Configs need a type of resource and an operation.
        (
            validation.incremental_alter_configs(
                admin.IncrementalAlterConfigsRequest(
                    resources=[
                        admin.AlterConfigResource(
                            resource_type=records_pb2.CONFIG_RESOURCE_TYPE_TOPIC,
                            alterations=[
                                admin.AlterConfig(
                                    key="k", operation=admin.ALTER_CONFIG_OPERATION_SET
                                ),
                                admin.AlterConfig(key="k"),
                                admin.AlterConfig(
                                    key="k", operation=admin.ALTER_CONFIG_OPERATION_DELETE
                                ),
                                admin.AlterConfig(
                                    key="k" * 32_769, operation=admin.ALTER_CONFIG_OPERATION_DELETE
                                ),
                                admin.AlterConfig(
                                    key="k",
                                    operation=admin.ALTER_CONFIG_OPERATION_SET,
                                    value="x" * 32_769,
                                ),
                            ],
                        ),
                        admin.AlterConfigResource(),
                    ]
                )
            ),
            [
                "resources[0].alterations[1].operation",
                "resources[0].alterations[3].key",
                "resources[0].alterations[4].value",
                "resources[1].resource_type",
            ],
        ),
        # Incomplete registrations of brokers.
        (
            validation.register_broker(
                control.RegisterBrokerRequest(
                    broker_id=1, incarnation_id=ID, endpoints=[ENDPOINT], log_dirs=[ID]
                )
            ),
            [],
        ),
        (
            validation.register_broker(control.RegisterBrokerRequest(broker_id=-1)),
            ["broker_id", "endpoints", "incarnation_id"],
        ),
        (
            validation.register_broker(
                control.RegisterBrokerRequest(
                    incarnation_id=ID,
                    endpoints=[ENDPOINT, ENDPOINT, records_pb2.Endpoint(name="B")],
                )
            ),
            ["endpoints[1].name", "endpoints[2].host", "endpoints[2].port"],
        ),
        *(
            (
                validation.register_broker(
                    control.RegisterBrokerRequest(
                        incarnation_id=ID, endpoints=[ENDPOINT], stored=[topic]
                    )
                ),
                [field],
            )
            for topic, field in (
                (control.StoredTopic(topic_id=b"short"), "stored[0].topic_id"),
                (control.StoredTopic(topic_id=ID, partitions=range(100_001)), "stored"),
            )
        ),
        # Heartbeats.
        (
            validation.session(
                control.SessionRequest(broker_id=1, broker_epoch=-1, applied_offset=-1)
            ),
            ["applied_offset", "broker_epoch"],
        ),
        # AlterPartition.
        (
            validation.alter_partition(
                control.AlterPartitionRequest(
                    partitions=[
                        control.AlterPartitionChange(
                            topic_id=ID, new_isr=[control.IsrMember()] * 101
                        ),
                        control.AlterPartitionChange(topic_id=b""),
                    ]
                )
            ),
            ["partitions[0].new_isr", "partitions[1].topic_id"],
        ),
        (
            validation.allocate_producer_ids(control.AllocateProducerIdsRequest(broker_id=-2)),
            ["broker_id"],
        ),
        (
            validation.change_voters(
                admin.ChangeVotersRequest(
                    update=records_pb2.Voter(
                        voter_id=0,
                        endpoint=records_pb2.Endpoint(name="x" * 250, host="c1", port=9093),
                    )
                )
            ),
            ["update.endpoint.name"],
        ),
        # The fuzzer's findings: with each of these, a handler or a task has raised an exception.
        (
            validation.elect_leaders(
                admin.ElectLeadersRequest(election_type=admin.ElectionType.ValueType(99), all=True)
            ),
            ["election_type"],
        ),
        (
            validation.alter_user_scram_credentials(
                admin.AlterUserScramCredentialsRequest(
                    credentials=[
                        records_pb2.UserScramCredentialRecord(user="a", mechanism=1, salt=b"s"),
                        records_pb2.UserScramCredentialRecord(user="b", mechanism=1),
                    ]
                )
            ),
            ["credentials[0].iterations"],
        ),
    ],
)
def test_the_invalid_fields_are_named(found: Mapping[str, str], fields: list[str]) -> None:
    assert sorted(found) == fields


@pytest.mark.parametrize(
    ("host", "is_valid"),
    [
        ("b1", True),
        ("::1", True),
        ("", False),
        ("kafka:9092", False),
        ("b 1", False),
        ("b\0", False),
    ],
)
def test_a_host_must_be_one_to_which_a_node_can_connect(host: str, is_valid: bool) -> None:
    endpoint = records_pb2.Endpoint(name="PLAINTEXT", host=host, port=9092)
    broker = control.RegisterBrokerRequest(incarnation_id=ID, endpoints=[endpoint])
    voter = admin.ChangeVotersRequest(add=records_pb2.Voter(voter_id=1, endpoint=endpoint))
    found = validation.register_broker(broker) | validation.change_voters(voter)
    assert list(found) == ([] if is_valid else ["endpoints[0].host", "add.endpoint.host"])


def many_rows(kind: str) -> tuple[validation.Violations, str]:
    """The violations of a request whose rows have too much only together, and the field."""
    topics = range(1_000)
    pairs = range(100)
    ids = [1] * 100
    rows = [admin.ReplicaAssignment()] * 11
    match kind:
        case "created assignments":
            new = [admin.NewTopic(name=str(topic), assignments=rows) for topic in topics]
            return validation.create_topics(admin.CreateTopicsRequest(topics=new)), "topics"
        case "created configs":
            configs = {str(pair): "" for pair in pairs}
            new = [admin.NewTopic(name=str(topic), configs=configs) for topic in topics]
            return validation.create_topics(admin.CreateTopicsRequest(topics=new)), "topics"
        case "more partitions":
            more = [admin.MorePartitions(name=str(topic), assignments=rows) for topic in topics]
            return validation.create_partitions(admin.CreatePartitionsRequest(topics=more)), (
                "topics"
            )
        case "alterations":
            resource = admin.AlterConfigResource(alterations=[admin.AlterConfig()] * 100)
            altered = admin.IncrementalAlterConfigsRequest(resources=[resource] * 1_000)
            return validation.incremental_alter_configs(altered), "resources"
        case "quotas":
            entity = admin.AlterQuotaEntity(alterations=[admin.AlterQuota()] * 100)
            quotas = admin.AlterClientQuotasRequest(entities=[entity] * 1_000)
            return validation.alter_client_quotas(quotas), "entities"
        case "reassignments":
            row = admin.PartitionReassignment(replicas=records_pb2.BrokerList(broker_ids=ids))
            moves = admin.AlterPartitionReassignmentsRequest(partitions=[row] * 1_001)
            return validation.alter_partition_reassignments(moves), "partitions"
    isr = control.AlterPartitionChange(new_isr=[control.IsrMember()] * 100)
    changed = control.AlterPartitionRequest(partitions=[isr] * 1_001)
    return validation.alter_partition(changed), "partitions"


@pytest.mark.parametrize(
    "kind",
    [
        "created assignments",
        "created configs",
        "more partitions",
        "alterations",
        "quotas",
        "reassignments",
        "isr",
    ],
)
def test_rows_within_their_limits_may_be_too_many_together(kind: str) -> None:
    """A request of 8 MiB stopped the active controller for 31 s. No row is looked at by itself."""
    found, field = many_rows(kind)
    assert found.keys() == {field}
    assert "in total" in found[field]


def test_a_reassignment_is_limited_to_what_one_step_can_decide() -> None:
    """Brokers send the requests of Kafka's clients in pieces, which must be within the limit."""
    assert PIECE_ELEMENTS_MAX <= validation.REASSIGNMENTS_MAX
    rows = [admin.PartitionReassignment()] * validation.REASSIGNMENTS_MAX
    request = admin.AlterPartitionReassignmentsRequest(partitions=rows)
    assert not validation.alter_partition_reassignments(request)
    request.partitions.add()
    assert validation.alter_partition_reassignments(request).keys() == {"partitions"}
