from test_app import LABELS, place_orders


def test_it_goes_on_after_a_rebalance_while_it_writes_a_dead_letter(kafka, start_app):
    place_orders(kafka)
    with kafka.fault("Produce", topic="dead-letters", then="response held") as held:
        app = start_app()
        held.wait()
        kafka.fault("Heartbeat", then="REBALANCE_IN_PROGRESS").wait()
    # Only a consumer that is alive after the rebalance labels another order.
    kafka.produce("orders", "date", key="ann")
    kafka.until(lambda: not app.is_running or kafka.group("labeler").lag == 0, "the end")
    assert "ended by itself" not in kafka.timeline(), app.output
    assert set(kafka.records("labels")) == LABELS | {"DATE"}
