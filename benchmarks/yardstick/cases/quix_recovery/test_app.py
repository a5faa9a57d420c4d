from contextlib import closing

from confluent_kafka import Consumer, TopicPartition


def create_topics(kafka):
    kafka.create_topic("orders", partitions=2)
    kafka.create_topic("numbered", partitions=2)
    # By default, Quix Streams skips the records from before its first start. With a committed
    # offset, the test need not know when the application is ready.
    settings = {**kafka.client_settings, "group.id": "counter", "client.id": "klamm-test"}
    with closing(Consumer(settings)) as consumer:
        ends = [TopicPartition("orders", partition) for partition in range(2)]
        for end in ends:
            end.offset = consumer.get_watermark_offsets(end, timeout=15)[1]
        consumer.commit(offsets=ends, asynchronous=False)


def wait_for(kafka, *lines):
    kafka.until(lambda: set(kafka.records("numbered")) >= {*lines}, f"{lines}", timeout=25)


def test_the_orders_of_each_customer_are_numbered(kafka, start_app):
    create_topics(kafka)
    app = start_app()
    kafka.produce("orders", "apple", "pear", key="ann")
    kafka.produce("orders", "fig", "lime", key="max")
    wait_for(kafka, "1. apple", "2. pear", "1. fig", "2. lime")
    kafka.produce("orders", "plum", key="ann")
    wait_for(kafka, "3. plum")
    assert app.is_running, app.output
