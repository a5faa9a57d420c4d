"""Writes a label for each order."""

import os

import quixstreams

consumer = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 200}
options = {}
# Release 2.5.0 has replaced librdkafka's automatic commits with checkpoints.
if quixstreams.__version__ == "2.4.2":
    consumer["auto.commit.interval.ms"] = 200
else:
    options["commit_interval"] = 0.2

app = quixstreams.Application(
    broker_address=os.environ["KAFKA_BOOTSTRAP_SERVERS"],
    consumer_group="labeler",
    auto_offset_reset="earliest",
    consumer_extra_config=consumer,
    consumer_poll_timeout=0.2,
    state_dir=os.environ["DATA_DIRECTORY"],
    **options,
)
orders = app.topic("orders", key_deserializer="str", value_deserializer="str")
labels = app.topic("labels", key_serializer="str", value_serializer="str")
app.run(app.dataframe(orders).filter(bool).apply(str.upper).to_topic(labels))
