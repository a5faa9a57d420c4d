"""Takes producer ids from one broker."""

from klamm.config.listeners import parse_address
from klamm.config.security import PLAIN_TEXT
from klamm.protocol.messages.init_producer_id import InitProducerIdRequest
from klamm_tools.admin_client.kafka_client import KafkaClient
from tests.deadline import DEADLINE_S


def request_producer_ids(address: str, count: int) -> list[int]:
    """The error codes. Clients choose a broker at random, so this sends the requests itself."""

    async def work(client: KafkaClient) -> list[int]:
        request = InitProducerIdRequest(transactional_id=None)
        broker = parse_address(address)
        return [(await client.send(broker, request)).error_code for _ in range(count)]

    return KafkaClient.run(address, DEADLINE_S, PLAIN_TEXT, work)
