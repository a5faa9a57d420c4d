from test_app import LABELS, place_orders


def test_it_goes_on_if_the_coordinator_is_loading(kafka, start_app):
    place_orders(kafka)
    # librdkafka itself sends a commit three times.
    kafka.fault("OffsetCommit", then="COORDINATOR_LOAD_IN_PROGRESS", times=3)
    app = start_app()
    kafka.until(lambda: not app.is_running or kafka.group("labeler").lag == 0, "the end")
    assert "ended by itself" not in kafka.timeline(), app.output
    assert set(kafka.records("labels")) == LABELS
