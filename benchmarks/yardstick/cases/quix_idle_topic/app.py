"""Writes a label for each order, from the web shop or by phone."""

import os

from quixstreams import Application

app = Application(
    broker_address=os.environ["KAFKA_BOOTSTRAP_SERVERS"],
    consumer_group="labeler",
    auto_offset_reset="earliest",
    commit_interval=0.2,
    consumer_poll_timeout=0.2,
    consumer_extra_config={"session.timeout.ms": 6000, "heartbeat.interval.ms": 200},
    state_dir=os.environ["DATA_DIRECTORY"],
)
web = app.dataframe(app.topic("web-orders", value_deserializer="str"))
phone = app.dataframe(app.topic("phone-orders", value_deserializer="str"))
labels = app.topic("labels", value_serializer="str")
web.concat(phone).filter(bool).apply(str.upper).to_topic(labels)
app.run()
