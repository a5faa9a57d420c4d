from test_app import place_orders, wait_for


def test_it_goes_on_after_a_restart_if_only_one_topic_has_new_orders(kafka, start_app):
    place_orders(kafka)
    app = start_app()
    wait_for(kafka, "APPLE", "PEAR", "FIG", "LIME")
    app.stop()
    app.start()
    kafka.produce("web-orders", "plum", key="ann")
    wait_for(kafka, "PLUM")
