"""The steps of confluent-kafka 2.0 to 2.2. See steps.py."""

from contextlib import closing
from typing import Any

import confluent_kafka
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition, admin

from tests.deadline import DEADLINE_S
from tests.process.older_clients.steps import (
    NO_SASL,
    PASSWORD,
    POLL_MS,
    RETENTION_MS,
    USER,
    VALUES,
    Steps,
    attempts,
    eventually,
    expect,
)


def result(futures: dict[Any, Any]) -> Any:
    """The result of an admin call for one resource."""
    (future,) = futures.values()
    return future.result(DEADLINE_S)


class ConfluentSteps(Steps):
    def connect(self) -> None:
        """Calls only time out if the login is refused. The callback gets the reason at once."""
        errors: list[Any] = []
        settings: dict[str, Any] = {**self._settings(), "error_cb": errors.append}
        self._admin: Any = admin.AdminClient(settings)
        answer = self._admin.describe_acls(admin.AclBindingFilter(*self._acl()))
        for _ in attempts():
            self._admin.poll(POLL_MS / 1_000)
            if errors:
                raise ConnectionError(errors[0].str())
            if answer.done():
                break
        expect(answer.result(), [])

    def create_topics(self) -> None:
        result(self._admin.create_topics([admin.NewTopic(self.topic, 1, 1)]))
        eventually(lambda: self._partitions() == 1)

    def list_topics(self) -> None:
        assert self.topic in self._admin.list_topics(timeout=DEADLINE_S).topics

    def produce(self) -> None:
        errors = []
        producer = Producer({**self._settings(), "enable.idempotence": True})
        for value in VALUES:
            producer.produce(self.topic, value, on_delivery=lambda error, _: errors.append(error))
        producer.flush(DEADLINE_S)
        expect(errors, [None] * len(VALUES))

    def consume_in_group(self) -> None:
        self._consume(self.group, self.topic)

    def consume_by_pattern(self) -> None:
        self._consume(self.pattern_group, self.pattern)

    def list_groups(self) -> None:
        groups = self._admin.list_groups(self.group, timeout=DEADLINE_S)
        expect([group.id for group in groups], [self.group])

    def list_consumer_groups(self) -> None:
        listed = self._admin.list_consumer_groups().result(DEADLINE_S)
        assert self.group in [group.group_id for group in listed.valid], listed.errors

    def describe_consumer_groups(self) -> None:
        with closing(self._consumer(self.group, self.topic)) as consumer:
            eventually(lambda: consumer.poll(POLL_MS / 1_000) or consumer.assignment())
            (member,) = result(self._admin.describe_consumer_groups([self.group])).members
        expect(member.assignment.topic_partitions, [TopicPartition(self.topic, 0)])

    def list_consumer_group_offsets(self) -> None:
        expect(self._offsets(), [len(VALUES)])

    def alter_consumer_group_offsets(self) -> None:
        change = ConsumerGroupTopicPartitions(self.group, [TopicPartition(self.topic, 0, 1)])
        result(self._admin.alter_consumer_group_offsets([change]))
        expect(self._offsets(), [1])

    def delete_consumer_groups(self) -> None:
        result(self._admin.delete_consumer_groups([self.group]))

    def alter_configs(self) -> None:
        change = admin.ConfigResource("topic", self.topic, {"retention.ms": RETENTION_MS})
        result(self._admin.alter_configs([change]))

    def describe_configs(self) -> None:
        eventually(lambda: self._config("retention.ms") == RETENTION_MS)

    if confluent_kafka.libversion()[1] >= 0x02_02_00_00:

        def incremental_alter_configs(self) -> None:
            operation = admin.AlterConfigOpType.SET
            entry = admin.ConfigEntry("segment.ms", RETENTION_MS, incremental_operation=operation)
            change = admin.ConfigResource("topic", self.topic, incremental_configs=[entry])
            result(self._admin.incremental_alter_configs([change]))
            eventually(lambda: self._config("segment.ms") == RETENTION_MS)

        def alter_user_scram_credentials(self) -> None:
            info = admin.ScramCredentialInfo(admin.ScramMechanism.SCRAM_SHA_256, 4_096)
            change = admin.UserScramCredentialUpsertion(self.group, info, b"secret", b"salt")
            result(self._admin.alter_user_scram_credentials([change]))

        def describe_user_scram_credentials(self) -> None:
            user = result(self._admin.describe_user_scram_credentials([USER]))
            expect(len(user.scram_credential_infos), 2)

    def create_acls(self) -> None:
        result(self._admin.create_acls([admin.AclBinding(*self._acl())]))

    def describe_acls(self) -> None:
        wanted = admin.AclBindingFilter(*self._acl())
        eventually(lambda: self._admin.describe_acls(wanted).result(DEADLINE_S))

    def delete_acls(self) -> None:
        deleted = result(self._admin.delete_acls([admin.AclBindingFilter(*self._acl())]))
        expect(deleted, [admin.AclBinding(*self._acl())])

    def create_partitions(self) -> None:
        result(self._admin.create_partitions([admin.NewPartitions(self.topic, 2)]))
        eventually(lambda: self._partitions() == 2)

    def delete_topics(self) -> None:
        result(self._admin.delete_topics([self.topic]))
        eventually(lambda: self._partitions() == 0)

    def _settings(self) -> dict[str, Any]:
        if self.mechanism == NO_SASL:
            return {"bootstrap.servers": self.address}
        return {
            "bootstrap.servers": self.address,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": self.mechanism,
            "sasl.username": USER,
            "sasl.password": PASSWORD,
        }

    def _consumer(self, group: str, subscription: str) -> Consumer:
        own = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        consumer = Consumer({**self._settings(), **own})
        consumer.subscribe([subscription])
        return consumer

    def _consume(self, group: str, subscription: str) -> None:
        with closing(self._consumer(group, subscription)) as consumer:
            messages = consumer.consume(len(VALUES), DEADLINE_S)
            expect([message.value() for message in messages], VALUES)
            consumer.commit(asynchronous=False)

    def _partitions(self) -> int:
        metadata = self._admin.list_topics(self.topic, timeout=DEADLINE_S)
        return len(metadata.topics[self.topic].partitions)

    def _offsets(self) -> list[int]:
        group = ConsumerGroupTopicPartitions(self.group)
        listed = result(self._admin.list_consumer_group_offsets([group]))
        return [partition.offset for partition in listed.topic_partitions]

    def _config(self, key: str) -> Any:
        topic = admin.ConfigResource("topic", self.topic)
        return result(self._admin.describe_configs([topic]))[key].value

    def _acl(self) -> tuple[Any, ...]:
        return "topic", self.topic, "literal", "User:bob", "*", "read", "allow"


if __name__ == "__main__":
    ConfluentSteps().run()
