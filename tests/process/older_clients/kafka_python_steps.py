"""The steps of kafka-python 2.0. See steps.py."""

from contextlib import closing
from typing import Any

from kafka import KafkaConsumer, KafkaProducer, admin

from tests.deadline import DEADLINE_MS, DEADLINE_S
from tests.process.older_clients.steps import (
    POLL_MS,
    RETENTION_MS,
    VALUES,
    Steps,
    eventually,
    expect,
)


class KafkaPythonSteps(Steps):
    def connect(self) -> None:
        self._admin = admin.KafkaAdminClient(**self._settings())

    def describe_cluster(self) -> None:
        expect(len(self._admin.describe_cluster()["brokers"]), 1)

    def create_topics(self) -> None:
        self._admin.create_topics([admin.NewTopic(self.topic, 1, 1)])

    def list_topics(self) -> None:
        eventually(lambda: self.topic in self._admin.list_topics())

    def produce(self) -> None:
        with closing(KafkaProducer(**self._settings(), acks="all", retries=100)) as producer:
            for offset, value in enumerate(VALUES):
                expect(producer.send(self.topic, value).get(DEADLINE_S).offset, offset)

    def consume_in_group(self) -> None:
        self._consume(self.group, topics=[self.topic])

    def consume_by_pattern(self) -> None:
        self._consume(self.pattern_group, pattern=self.pattern)

    def list_consumer_groups(self) -> None:
        assert (self.group, "consumer") in self._admin.list_consumer_groups()

    def describe_consumer_groups(self) -> None:
        with closing(self._consumer(self.group, topics=[self.topic])) as consumer:
            eventually(lambda: consumer.poll(POLL_MS) or consumer.assignment())
            (group,) = self._admin.describe_consumer_groups([self.group])
        (member,) = group.members
        expect(member.member_assignment.assignment, [(self.topic, [0])])

    def list_consumer_group_offsets(self) -> None:
        offsets = self._admin.list_consumer_group_offsets(self.group)
        expect(offsets[self.topic, 0].offset, len(VALUES))

    def delete_consumer_groups(self) -> None:
        ((_, error),) = self._admin.delete_consumer_groups([self.group])
        expect(error.errno, 0)

    def alter_configs(self) -> None:
        change = admin.ConfigResource("topic", self.topic, {"retention.ms": RETENTION_MS})
        ((error_code, *_),) = self._admin.alter_configs([change]).resources
        expect(error_code, 0)

    def describe_configs(self) -> None:
        eventually(lambda: self._configs()["retention.ms"] == RETENTION_MS)

    def create_acls(self) -> None:
        expect(self._admin.create_acls([self._acl()])["succeeded"], [self._acl()])

    def describe_acls(self) -> None:
        eventually(lambda: self._admin.describe_acls(self._acl())[0] == [self._acl()])

    def delete_acls(self) -> None:
        ((_, deleted, _),) = self._admin.delete_acls([self._acl()])
        expect([acl for acl, _ in deleted], [self._acl()])

    def create_partitions(self) -> None:
        self._admin.create_partitions({self.topic: admin.NewPartitions(2)})

    def describe_topics(self) -> None:
        eventually(lambda: len(self._admin.describe_topics([self.topic])[0]["partitions"]) == 2)

    def delete_topics(self) -> None:
        self._admin.delete_topics([self.topic])
        eventually(lambda: self.topic not in self._admin.list_topics())

    def _settings(self) -> dict[str, Any]:
        return {**self.python_settings(), "api_version_auto_timeout_ms": DEADLINE_MS}

    def _consumer(self, group: str, **subscription: Any) -> Any:
        consumer = KafkaConsumer(
            **self._settings(),
            group_id=group,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            consumer_timeout_ms=DEADLINE_MS,
        )
        consumer.subscribe(**subscription)
        return consumer

    def _consume(self, group: str, **subscription: Any) -> None:
        with closing(self._consumer(group, **subscription)) as consumer:
            expect([next(consumer).value for _ in VALUES], VALUES)
            consumer.commit()

    def _configs(self) -> dict[str, str]:
        (response,) = self._admin.describe_configs([admin.ConfigResource("topic", self.topic)])
        ((*_, entries),) = response.resources
        return {key: value for key, value, *_ in entries}

    def _acl(self) -> Any:
        topic = admin.ResourcePattern(admin.ResourceType.TOPIC, self.topic)
        allow = admin.ACLPermissionType.ALLOW
        return admin.ACL("User:bob", "*", admin.ACLOperation.READ, allow, topic)


if __name__ == "__main__":
    KafkaPythonSteps().run()
