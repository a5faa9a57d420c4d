from test_app import LABELS, place_orders


def test_an_order_is_not_committed_if_its_label_is_refused(kafka, start_app):
    place_orders(kafka)
    kafka.fault("Produce", topic="labels", then="TOPIC_AUTHORIZATION_FAILED")
    start_app()
    kafka.until(lambda: kafka.group("labeler").lag == 0, "all orders are committed")
    kafka.until(lambda: set(kafka.records("labels")) == LABELS, "all labels", timeout=5)
