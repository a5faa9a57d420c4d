"""Responses to requests that fail as a whole."""

from dataclasses import fields, is_dataclass
from random import Random
from typing import Any

import pytest

from broker.api.error_responses import error_response
from klamm.common.errors import ErrorCode
from klamm.protocol import codec
from klamm.protocol.api import ApiKey
from tests.unit.broker.api.asking import message
from tests.unit.klamm.protocol.random_messages import random_message

CODE = ErrorCode.NOT_COORDINATOR

RESPONSES: dict[tuple[ApiKey, int], tuple[dict[str, Any], dict[str, Any]]] = {
    (ApiKey.PRODUCE, 9): (
        {"acks": 1, "topic_data": [{"name": "t", "partition_data": [{"index": 3}, {"index": 4}]}]},
        {
            "responses": [
                {
                    "name": "t",
                    "partition_responses": [
                        {"index": 3, "error_code": CODE, "base_offset": -1},
                        {"index": 4, "error_code": CODE, "base_offset": -1},
                    ],
                }
            ]
        },
    ),
    (ApiKey.METADATA, 9): (
        {"topics": [{"name": "t"}, {"name": "u"}]},
        {"topics": [{"name": "t", "error_code": CODE}, {"name": "u", "error_code": CODE}]},
    ),
    (ApiKey.OFFSET_FETCH, 1): (
        {"group_id": "g", "topics": [{"name": "t", "partition_indexes": [3]}]},
        {
            "topics": [
                {
                    "name": "t",
                    "partitions": [
                        {
                            "partition_index": 3,
                            "committed_offset": -1,
                            "metadata": "",
                            "error_code": CODE,
                        }
                    ],
                }
            ]
        },
    ),
    (ApiKey.FIND_COORDINATOR, 3): ({"key": "g"}, {"error_code": CODE, "node_id": -1, "port": -1}),
    (ApiKey.FIND_COORDINATOR, 4): (
        {"coordinator_keys": ["g"]},
        {"coordinators": [{"key": "g", "error_code": CODE, "node_id": -1, "port": -1}]},
    ),
    (ApiKey.HEARTBEAT, 4): ({"group_id": "g"}, {"error_code": CODE}),
    (ApiKey.DELETE_ACLS, 3): (
        {"filters": [{}, {}]},
        {"filter_results": [{"error_code": CODE}] * 2},
    ),
    (ApiKey.DELETE_GROUPS, 2): (
        {"groups_names": ["g", "g"]},
        {"results": [{"group_id": "g", "error_code": CODE}]},
    ),
    (ApiKey.DESCRIBE_CONFIGS, 4): (
        {"resources": [{"resource_type": 2, "resource_name": "t", "configuration_keys": ["k"]}]},
        {"results": [{"resource_type": 2, "resource_name": "t", "error_code": CODE}]},
    ),
    (ApiKey.ALTER_REPLICA_LOG_DIRS, 2): (
        {"dirs": [{"path": "/a", "topics": [{"name": "t", "partitions": [3]}]}]},
        {
            "results": [
                {"topic_name": "t", "partitions": [{"partition_index": 3, "error_code": CODE}]}
            ]
        },
    ),
    (ApiKey.DESCRIBE_LOG_DIRS, 5): (
        {"topics": [{"topic": "t", "partitions": [3]}]},
        {"error_code": CODE},
    ),
    (ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0): (
        {"deletions": [{"name": "a"}], "upsertions": [{"name": "a"}, {"name": "b"}]},
        {"results": [{"user": "a", "error_code": CODE}, {"user": "b", "error_code": CODE}]},
    ),
}
"""For an API and version, the fields of a request and of the response."""


def fields_of(response: Any) -> Any:
    """The fields of a message that do not have their defaults."""
    if isinstance(response, list):
        return [fields_of(row) for row in response]
    if not is_dataclass(response) or isinstance(response, type):
        return response
    values = {field.name: getattr(response, field.name) for field in fields(response)}
    default = type(response)()
    return {
        name: fields_of(value) for name, value in values.items() if value != getattr(default, name)
    }


@pytest.mark.parametrize(("key", "version"), RESPONSES, ids=str)
def test_every_element_of_the_request_has_the_error(key: ApiKey, version: int) -> None:
    request, response = RESPONSES[key, version]
    assert fields_of(error_response(key, version, message(key, request), CODE)) == response


@pytest.mark.parametrize("key", ApiKey, ids=lambda key: key.name)
def test_every_version_has_a_response(key: ApiKey) -> None:
    random = Random(key)
    for version in key.versions:
        for _ in range(5):
            request = random_message(key, version, codec.REQUEST, random)
            response = error_response(key, version, request, CODE)
            if response is None:
                assert (key, request.acks) == (ApiKey.PRODUCE, 0)
            else:
                codec.encode_response(key, version, response)
