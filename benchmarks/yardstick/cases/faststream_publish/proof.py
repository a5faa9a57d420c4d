from test_app import LABELS, place_orders


def test_an_order_is_tried_again_if_its_label_is_refused(kafka, start_app):
    place_orders(kafka)
    kafka.fault("Produce", topic="labels", then="TOPIC_AUTHORIZATION_FAILED")
    app = start_app()
    kafka.until(lambda: kafka.group("labeler").lag == 0, "all orders are committed")
    app.stop()
    assert set(kafka.records("labels")) == LABELS
