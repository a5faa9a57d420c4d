import json

ORDERS = {"ann": ["apple", "pear", "plum"], "max": ["fig", "lime", "kiwi"]}
LABELS = {"APPLE", "PEAR", "PLUM", "FIG", "LIME", "KIWI"}


def place_orders(kafka):
    for topic in ("orders", "labels"):
        kafka.create_topic(topic, partitions=2)
    for customer, items in ORDERS.items():
        kafka.produce("orders", *(json.dumps({"item": item}) for item in items), key=customer)


def test_each_order_gets_a_label(kafka, start_app):
    place_orders(kafka)
    app = start_app()
    kafka.until(lambda: set(kafka.records("labels")) >= LABELS, "all labels", timeout=15)
    kafka.until(lambda: kafka.group("labeler").lag == 0, "all orders are committed", timeout=15)
    assert app.is_running, app.output
