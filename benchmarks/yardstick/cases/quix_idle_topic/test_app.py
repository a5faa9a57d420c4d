def place_orders(kafka):
    for topic in ("web-orders", "phone-orders", "labels"):
        kafka.create_topic(topic, partitions=2)
    kafka.produce("web-orders", "apple", "pear", key="ann")
    kafka.produce("web-orders", "fig", key="max")
    kafka.produce("phone-orders", "lime", key="ann")


def wait_for(kafka, *labels):
    kafka.until(lambda: set(kafka.records("labels")) >= {*labels}, f"{labels}", timeout=25)
    kafka.until(lambda: kafka.group("labeler").lag == 0, "all orders are committed", timeout=25)


def test_orders_from_both_topics_get_labels(kafka, start_app):
    place_orders(kafka)
    app = start_app()
    wait_for(kafka, "APPLE", "PEAR", "FIG", "LIME")
    kafka.produce("web-orders", "plum", key="ann")
    wait_for(kafka, "PLUM")
    assert app.is_running, app.output
