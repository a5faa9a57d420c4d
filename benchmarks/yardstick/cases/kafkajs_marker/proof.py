from confluent_kafka import Producer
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
    kafka.until(lambda: kafka.group("labeler").lag == 0, "no lag", timeout=5)
