"""Makes each payment exactly once.

    python payments.py localhost:9092

    due ──▶ pay ──▶ done      a transaction has the result and the offset in `due`, so a killed
                              process leaves both or neither

Consumers of `done` must set isolation.level=read_committed.
"""

import sys

from confluent_kafka import Consumer, KafkaException, Producer

DUE = "payments-due"
DONE = "payments-done"
TIMEOUT_S = 30
BATCH = 20


def pay(payment: bytes) -> bytes:
    """Returns the record for `done`. May be called again for a payment whose transaction was
    aborted."""
    return payment + b" paid"


def serve(bootstrap_servers: str) -> None:
    """Run until an error that requires a new producer."""
    producer = Producer(
        # A second instance with the same id fences this one.
        {"bootstrap.servers": bootstrap_servers, "transactional.id": "payments"}
    )
    producer.init_transactions(TIMEOUT_S)
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap_servers,
            "group.id": "payments",
            "group.instance.id": "payments",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "isolation.level": "read_committed",
        }
    )
    consumer.subscribe([DUE])
    try:
        while True:
            payments = [message for message in consumer.consume(BATCH, 0.5) if not message.error()]
            if not payments:
                continue
            producer.begin_transaction()
            for payment in payments:
                producer.produce(DONE, pay(payment.value() or b""), key=payment.key())
            producer.send_offsets_to_transaction(
                consumer.position(consumer.assignment()),
                consumer.consumer_group_metadata(),
                TIMEOUT_S,
            )
            producer.commit_transaction(TIMEOUT_S)
    finally:
        consumer.close()


def main() -> None:
    while True:
        try:
            serve(sys.argv[1])
        except KafkaException as error:
            print("begins anew from the last commit:", error, file=sys.stderr)


if __name__ == "__main__":
    main()
