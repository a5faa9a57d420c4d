from test_app import place_orders


def test_it_goes_on_after_a_tombstone(kafka, start_app):
    place_orders(kafka)
    kafka.produce("orders", None, '{"item": "date"}', key="ann")
    app = start_app()
    kafka.until(lambda: not app.is_running or "DATE" in kafka.records("labels"), "the last label")
    assert app.is_running, app.output
