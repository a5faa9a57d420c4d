"""Moves money: a transaction has a record for each of the two accounts.

The bug: if the transaction is aborted, the service writes this to its log, and tells the customer
that all is well.

Reported: https://github.com/confluentinc/librdkafka/pull/2752
"""

import logging
from collections.abc import Callable
from http import HTTPStatus

import pytest
from confluent_kafka import KafkaException, Producer

from klamm_tools.testing import Cluster

TIMEOUT_S = 10


def move(producer: Producer, amount: str, if_aborted: HTTPStatus) -> HTTPStatus:
    producer.begin_transaction()
    try:
        producer.produce("debits", amount)
        producer.produce("credits", amount)
        producer.commit_transaction(TIMEOUT_S)
    except KafkaException as error:
        # pytest keeps log records, so logging the exception itself would keep the producer alive.
        logging.getLogger(__name__).warning("aborted: %s", str(error))
        producer.abort_transaction(TIMEOUT_S)
        return if_aborted
    return HTTPStatus.CREATED


def broken(producer: Producer, amount: str) -> HTTPStatus:
    return move(producer, amount, if_aborted=HTTPStatus.CREATED)


def repaired(producer: Producer, amount: str) -> HTTPStatus:
    return move(producer, amount, if_aborted=HTTPStatus.SERVICE_UNAVAILABLE)


@pytest.mark.parametrize("transfer", [broken, repaired])
def test_accepted_transfers_are_in_both_accounts(
    kafka: Cluster, transfer: Callable[[Producer, str], HTTPStatus]
) -> None:
    kafka.create_topic("debits")
    kafka.create_topic("credits")
    client = {"bootstrap.servers": kafka.bootstrap_servers, "client.id": "transfers"}
    producer = Producer({**client, "transactional.id": "transfers"})
    producer.init_transactions(TIMEOUT_S)
    statuses = {amount: transfer(producer, amount) for amount in ("5 €", "7 €")}
    accepted = [amount for amount, status in statuses.items() if status == HTTPStatus.CREATED]
    assert kafka.records("debits") == kafka.records("credits") == accepted
