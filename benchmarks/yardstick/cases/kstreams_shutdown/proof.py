from test_app import ITEMS, booked, place_orders


def test_no_order_is_lost_in_a_graceful_shutdown(kafka, start_app, tmp_path):
    place_orders(kafka)
    app = start_app()
    kafka.until(lambda: booked(tmp_path), "the first order is booked")
    app.stop()
    app.start()
    kafka.until(lambda: kafka.group("bookkeeper").lag == 0, "all orders are committed")
    assert booked(tmp_path) == ITEMS
