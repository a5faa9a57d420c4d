"""Creates librdkafka's clients for the console tools, and logs their errors."""

import re
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from confluent_kafka import KafkaError, KafkaException

from klamm.config.client import bootstrap_addresses
from klamm.config.listeners import format_address
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.command import ToolError

Client = TypeVar("Client")

_UNKNOWN = re.compile('No such configuration property: "(.+)"')

TOO_LARGE = "org.apache.kafka.common.errors.RecordTooLargeException"
NO_METRICS = "this command uses librdkafka, which does not have the Java clients' metrics"

FAILURES_BEFORE_WARNING = 3
"""A single failure may mean nothing, because `localhost` can also resolve to an IPv6 address where
no broker listens."""


class Errors:
    """Logs a connection problem once, whereas Kafka's tools repeat it until a broker responds."""

    def __init__(self) -> None:
        self._failures = 0
        self._authentication_error: str | None = None

    def check(self) -> None:
        """End the tool if the client was refused.

        Raises:
            ToolError: The brokers refuse this client: its password, or certificate.
        """
        if self._authentication_error is not None:
            raise ToolError(self._authentication_error)

    def on_error(self, error: KafkaError) -> None:
        """Called by librdkafka."""
        if error.name() in ("_AUTHENTICATION", "_SSL"):
            self._authentication_error = error.str()
        elif error.name() in ("_TRANSPORT", "_RESOLVE"):
            self._failures += 1
            if self._failures == FAILURES_BEFORE_WARNING:
                command.log("WARN", f"{error.str()}. Waiting for a broker.")


def create(
    client_class: Callable[[dict[str, Any]], Client],
    settings: Mapping[str, Any],
    bootstrap_servers: str,
    errors: Errors,
) -> Client:
    """Create a Consumer, ShareConsumer or Producer, and report any settings that it does not
    support.

    Raises:
        ToolError: A value is invalid.
        StartError: An address is invalid.
    """
    addresses = bootstrap_addresses(bootstrap_servers)
    config = {
        **settings,
        "bootstrap.servers": ",".join(format_address(*address) for address in addresses),
        "log_level": 0,
        "error_cb": errors.on_error,
    }
    while True:
        try:
            return client_class(config)
        except ValueError as error:  # A share consumer cannot have this setting.
            raise ToolError(str(error)) from error
        except KafkaException as error:
            reason = str(error.args[0].str())
            unknown = _UNKNOWN.fullmatch(reason)
            if unknown is None:
                raise ToolError(reason) from error
            del config[unknown[1]]
            command.no_effect(unknown[1], "this command uses librdkafka, which does not support it")


def text_of(error: KafkaError) -> str:
    """An error as Java prints it, if it comes from a broker."""
    from klamm_tools.admin_client.error_descriptions import java_text
    from klamm_tools.admin_client.kafka_client import error_of

    return java_text(error_of(error.code())) if error.code() > 0 else str(error.str())
