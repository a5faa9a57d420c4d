from test_app import create_topics, wait_for


def test_it_counts_on_after_a_restart(kafka, start_app):
    create_topics(kafka)
    app = start_app()
    kafka.produce("orders", "apple", "pear", key="ann")
    wait_for(kafka, "1. apple", "2. pear")
    app.stop()
    app.start()
    kafka.produce("orders", "plum", key="ann")
    wait_for(kafka, "3. plum")
