from contextlib import suppress

from test_app import place_orders


def test_it_labels_the_orders_in_a_batch_with_a_tombstone(kafka, start_app):
    place_orders(kafka)
    kafka.produce("orders", None, "date", key="ann")
    app = start_app()
    with suppress(TimeoutError):
        kafka.until(lambda: "DATE" in kafka.records("labels"), timeout=15)
    assert "DATE" in kafka.records("labels"), app.output[-2000:]
