from test_app import LABELS, place_orders


def test_it_goes_on_if_a_commit_comes_after_a_rebalance(kafka, start_app):
    place_orders(kafka)
    kafka.fault("OffsetCommit", then="ILLEGAL_GENERATION")
    app = start_app()
    kafka.until(lambda: not app.is_running or kafka.group("labeler").lag == 0, "the end")
    assert "ended by itself" not in kafka.timeline(), app.output
    assert set(kafka.records("labels")) == LABELS
