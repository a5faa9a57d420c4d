"""The quorum in Kafka's DescribeQuorum response."""

from klamm.controller_client.kafka_quorum import describe_response
from klamm.v1.quorum_pb2 import DescribeQuorumResponse, ReplicaState


def test_the_broker_of_a_controllers_node_is_not_listed_but_a_new_disk_is() -> None:
    controllers = [ReplicaState(node_id=node_id) for node_id in (2, 3)]
    brokers = [ReplicaState(node_id=node_id, is_reader=True) for node_id in (1, 2, 3, 4)]
    quorum = DescribeQuorumResponse(
        current_voters=[ReplicaState(node_id=node_id) for node_id in (1, 2)],
        observers=controllers + brokers,
    )
    (partition,) = describe_response(quorum).topics[0].partitions
    assert [observer.replica_id for observer in partition.observers] == [2, 3, 4]
