"""Creates a topic for each new tenant.

The bug: if the connection is lost, the service tries again, and takes the topic that it has created
for another tenant's.

Reported: https://github.com/aiven/terraform-provider-aiven/pull/1089
"""

from collections.abc import Callable
from http import HTTPStatus
from uuid import uuid4

import pytest
from kafka.admin import KafkaAdminClient
from kafka.errors import KafkaConnectionError, KafkaError, TopicAlreadyExistsError

from klamm_tools.testing import Cluster


def create(admin: KafkaAdminClient, topic: str, if_exists: HTTPStatus) -> HTTPStatus:
    for _ in range(3):
        try:
            admin.create_topics([topic])
            return HTTPStatus.CREATED
        except TopicAlreadyExistsError:
            return if_exists
        except KafkaConnectionError:
            continue
        except KafkaError:
            break
    return HTTPStatus.SERVICE_UNAVAILABLE


def broken(admin: KafkaAdminClient, topic: str) -> HTTPStatus:
    return create(admin, topic, if_exists=HTTPStatus.CONFLICT)


def repaired(admin: KafkaAdminClient, topic: str) -> HTTPStatus:
    return create(admin, topic, if_exists=HTTPStatus.CREATED)


@pytest.mark.parametrize("add_tenant", [broken, repaired])
def test_a_new_tenant_has_a_topic(
    kafka: Cluster, add_tenant: Callable[[KafkaAdminClient, str], HTTPStatus]
) -> None:
    topic = f"tenant-{uuid4().hex[:4]}"
    admin = KafkaAdminClient(bootstrap_servers=kafka.bootstrap_servers, client_id="tenants")
    status = add_tenant(admin, topic)
    admin.close()
    assert bool(kafka.topics(topic)) == (status == HTTPStatus.CREATED)
