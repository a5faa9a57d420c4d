"""The steps of aiokafka 0.12. See steps.py."""

import asyncio
from typing import Any

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition, admin
from aiokafka.admin.config_resource import ConfigResource

from tests.deadline import DEADLINE_S
from tests.process.older_clients.steps import RETENTION_MS, VALUES, Steps, attempts, expect


class AiokafkaSteps(Steps):
    async def connect(self) -> None:
        self._admin = admin.AIOKafkaAdminClient(**self.python_settings())
        await self._admin.start()

    async def describe_cluster(self) -> None:
        expect(len((await self._admin.describe_cluster())["brokers"]), 1)

    async def create_topics(self) -> None:
        response = await self._admin.create_topics([admin.NewTopic(self.topic, 1, 1)])
        ((_, error_code, _),) = response.topic_errors
        expect(error_code, 0)

    async def list_topics(self) -> None:
        for _ in attempts():
            if self.topic in await self._admin.list_topics():
                return

    async def produce(self) -> None:
        async with AIOKafkaProducer(**self.python_settings(), enable_idempotence=True) as producer:
            for offset, value in enumerate(VALUES):
                expect((await producer.send_and_wait(self.topic, value)).offset, offset)

    async def consume_in_group(self) -> None:
        await self._consume(self.group, topics=[self.topic])

    async def consume_by_pattern(self) -> None:
        await self._consume(self.pattern_group, pattern=self.pattern)

    async def list_consumer_groups(self) -> None:
        assert (self.group, "consumer") in await self._admin.list_consumer_groups()

    async def describe_consumer_groups(self) -> None:
        (response,) = await self._admin.describe_consumer_groups([self.group])
        ((error_code, group, state, *_),) = response.groups
        expect((error_code, group, state), (0, self.group, "Empty"))

    async def list_consumer_group_offsets(self) -> None:
        offsets = await self._admin.list_consumer_group_offsets(self.group)
        expect(offsets[self.topic, 0].offset, len(VALUES))

    async def alter_configs(self) -> None:
        change = ConfigResource("topic", self.topic, {"retention.ms": RETENTION_MS})
        (response,) = await self._admin.alter_configs([change])
        ((error_code, *_),) = response.resources
        expect(error_code, 0)

    async def describe_configs(self) -> None:
        for _ in attempts():
            (response,) = await self._admin.describe_configs([ConfigResource("topic", self.topic)])
            ((*_, entries),) = response.resources
            if ("retention.ms", RETENTION_MS) in [entry[:2] for entry in entries]:
                return

    async def delete_records(self) -> None:
        partition = TopicPartition(self.topic, 0)
        starts = await self._admin.delete_records({partition: admin.RecordsToDelete(1)})
        expect(starts, {partition: 1})

    async def create_partitions(self) -> None:
        await self._admin.create_partitions({self.topic: admin.NewPartitions(2)})

    async def describe_topics(self) -> None:
        for _ in attempts():
            (topic,) = await self._admin.describe_topics([self.topic])
            if len(topic["partitions"]) == 2:
                return

    async def delete_topics(self) -> None:
        response = await self._admin.delete_topics([self.topic])
        expect(response.topic_error_codes, [(self.topic, 0)])

    async def _consume(self, group: str, **subscription: Any) -> None:
        consumer = AIOKafkaConsumer(
            **self.python_settings(),
            group_id=group,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
        )
        consumer.subscribe(**subscription)
        async with consumer:
            expect([(await consumer.getone()).value for _ in VALUES], VALUES)
            await consumer.commit()


if __name__ == "__main__":
    with asyncio.Runner() as runner:
        AiokafkaSteps().run(lambda step: runner.run(asyncio.wait_for(step(), DEADLINE_S)))
