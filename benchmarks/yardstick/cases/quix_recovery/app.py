"""Numbers the orders of each customer. Like a container, it begins with an empty disk."""

import os
import tempfile

from quixstreams import Application

app = Application(
    broker_address=os.environ["KAFKA_BOOTSTRAP_SERVERS"],
    consumer_group="counter",
    commit_every=1,
    consumer_poll_timeout=0.2,
    consumer_extra_config={"session.timeout.ms": 6000, "heartbeat.interval.ms": 200},
    state_dir=tempfile.mkdtemp(dir=os.environ["DATA_DIRECTORY"]),
)


def number(item, state):
    count = state.get("count", 0) + 1
    state.set("count", count)
    return f"{count}. {item}"


orders = app.dataframe(app.topic("orders", value_deserializer="str"))
orders = orders.filter(lambda item, key, *_: bool(item and key), metadata=True)
orders.apply(number, stateful=True).to_topic(app.topic("numbered", value_serializer="str"))
app.run()
