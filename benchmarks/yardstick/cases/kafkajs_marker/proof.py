from contextlib import closing

from confluent_kafka import Consumer, Producer, TopicPartition
from test_app import LABELS, place_orders


def test_it_gets_past_the_marker_of_a_transaction(kafka, start_app):
    place_orders(kafka)
    producer = Producer({**kafka.client_settings, "transactional.id": "shop"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("orders", "date", key="ann")
    producer.commit_transaction()
    del producer  # Otherwise the traceback keeps it, and it logs when the cluster ends.
    start_app()
    kafka.until(lambda: set(kafka.records("labels")) == LABELS | {"DATE"}, "all labels")
    # Not `kafka.group`, whose lag leaves out a marker at the end.
    with closing(Consumer({**kafka.client_settings, "group.id": "labeler"})) as looking:
        partitions = [TopicPartition("orders", number) for number in range(2)]
        ends = [looking.get_watermark_offsets(one, timeout=15)[1] for one in partitions]
        kafka.until(
            lambda: [one.offset for one in looking.committed(partitions, timeout=15)] == ends,
            "offsets after the marker",
            timeout=5,
        )
