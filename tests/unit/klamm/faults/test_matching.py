"""Requests, and the part of them that a fault affects."""

from typing import Any

import pytest

from klamm.faults.matching import SelectorValues, selectors, split_request
from klamm.protocol.api import ApiKey
from klamm.protocol.results import results_of
from tests.unit.broker.api.asking import message

PAIR = [{"index": 0}, {"index": 1}]
ORDERS = "orders"
PAYS = "pays"

CASES: list[
    tuple[ApiKey, int, dict[str, Any], SelectorValues, dict[str, Any] | None, dict[str, Any] | None]
]
CASES = [
    (  # One of two partitions, in one of two topics.
        ApiKey.PRODUCE,
        9,
        {"topic_data": [{"name": t, "partition_data": PAIR} for t in (ORDERS, PAYS)]},
        {"topic": ORDERS, "partition": 1},
        {"topic_data": [{"name": ORDERS, "partition_data": [{"index": 1}]}]},
        {
            "topic_data": [
                {"name": ORDERS, "partition_data": [{"index": 0}]},
                {"name": PAYS, "partition_data": PAIR},
            ]
        },
    ),
    (  # A whole topic, whose partitions are numbers.
        ApiKey.ADD_PARTITIONS_TO_TXN,
        3,
        {
            "v3_and_below_transactional_id": "t",
            "v3_and_below_topics": [{"name": t, "partitions": [0, 1]} for t in (ORDERS, PAYS)],
        },
        {"topic": PAYS, "transactional_id": "t"},
        {
            "v3_and_below_transactional_id": "t",
            "v3_and_below_topics": [{"name": PAYS, "partitions": [0, 1]}],
        },
        {
            "v3_and_below_transactional_id": "t",
            "v3_and_below_topics": [{"name": ORDERS, "partitions": [0, 1]}],
        },
    ),
    (  # Groups, topics, partitions.
        ApiKey.OFFSET_FETCH,
        8,
        {
            "groups": [
                {"group_id": g, "topics": [{"name": ORDERS, "partition_indexes": [0, 1]}]}
                for g in ("a", "b")
            ]
        },
        {"group": "b", "partition": 0},
        {"groups": [{"group_id": "b", "topics": [{"name": ORDERS, "partition_indexes": [0]}]}]},
        {
            "groups": [
                {"group_id": "a", "topics": [{"name": ORDERS, "partition_indexes": [0, 1]}]},
                {"group_id": "b", "topics": [{"name": ORDERS, "partition_indexes": [1]}]},
            ]
        },
    ),
    (  # Strings.
        ApiKey.DELETE_GROUPS,
        2,
        {"groups_names": ["a", "b"]},
        {"group": "a"},
        {"groups_names": ["a"]},
        {"groups_names": ["b"]},
    ),
    (ApiKey.JOIN_GROUP, 9, {"group_id": "a"}, {"group": "a"}, {"group_id": "a"}, None),
    (ApiKey.JOIN_GROUP, 9, {"group_id": "a"}, {"group": "b"}, None, {"group_id": "a"}),
    (  # All offsets of the group.
        ApiKey.OFFSET_FETCH,
        7,
        {"group_id": "a", "topics": None},
        {"group": "a"},
        {"group_id": "a", "topics": None},
        None,
    ),
    (ApiKey.METADATA, 9, {"topics": None}, {"topic": ORDERS}, None, {"topics": None}),
]


@pytest.mark.parametrize(("key", "version", "request_", "place", "affected", "rest"), CASES)
def test_the_affected_part_and_the_rest(
    key: ApiKey,
    version: int,
    request_: dict[str, Any],
    place: SelectorValues,
    affected: dict[str, Any] | None,
    rest: dict[str, Any] | None,
) -> None:
    parts = split_request(
        results_of(key, version),
        message(key, request_),
        lambda asked: place.items() <= asked.items(),
    )
    assert parts == tuple(part and message(key, part) for part in (affected, rest))


@pytest.mark.slow
def test_what_requests_can_be_selected_by() -> None:
    """Follows from the names of fields. New APIs may have others."""
    assert {api.title: " ".join(sorted(selectors(api))) for api in ApiKey if selectors(api)} == {
        "Produce": "partition topic transactional_id",
        "Fetch": "partition topic",
        "ListOffsets": "partition topic",
        "Metadata": "topic",
        "OffsetCommit": "group partition topic",
        "OffsetFetch": "group partition topic",
        "JoinGroup": "group",
        "Heartbeat": "group",
        "LeaveGroup": "group",
        "SyncGroup": "group",
        "DescribeGroups": "group",
        "CreateTopics": "topic",
        "DeleteTopics": "topic",
        "DeleteRecords": "partition topic",
        "InitProducerId": "transactional_id",
        "OffsetForLeaderEpoch": "partition topic",
        "AddPartitionsToTxn": "partition topic transactional_id",
        "AddOffsetsToTxn": "group transactional_id",
        "EndTxn": "transactional_id",
        "WriteTxnMarkers": "partition topic",
        "TxnOffsetCommit": "group partition topic transactional_id",
        "AlterReplicaLogDirs": "topic",
        "CreatePartitions": "topic",
        "DeleteGroups": "group",
        "ElectLeaders": "partition topic",
        "AlterPartitionReassignments": "partition topic",
        "OffsetDelete": "group partition topic",
        "DescribeQuorum": "partition topic",
        "DescribeProducers": "partition topic",
        "DescribeTransactions": "transactional_id",
        "ConsumerGroupHeartbeat": "group",
        "ConsumerGroupDescribe": "group",
        "DescribeTopicPartitions": "topic",
        "ShareGroupHeartbeat": "group",
        "ShareGroupDescribe": "group",
        "ShareFetch": "group partition topic",
        "ShareAcknowledge": "group partition topic",
        "ReadShareGroupState": "group partition topic",
        "WriteShareGroupState": "group partition topic",
        "DescribeShareGroupOffsets": "group partition topic",
        "AlterShareGroupOffsets": "group partition topic",
        "DeleteShareGroupOffsets": "group topic",
    }
