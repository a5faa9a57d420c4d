"""A request determines its API key and the type of its response."""

from typing import ForwardRef, assert_type, get_args

import pytest

from klamm.net.kafka_link import KafkaLink
from klamm.protocol.api import ApiKey
from klamm.protocol.codec import REQUEST, RESPONSE, message_class
from klamm.protocol.messages.fetch import FetchRequest, FetchResponse
from klamm.protocol.messages.produce import ProduceResponse


@pytest.mark.parametrize("key", ApiKey, ids=lambda key: key.title)
def test_a_request_names_its_own_api_and_response(key: ApiKey) -> None:
    declared = vars(message_class(key, REQUEST))
    assert declared["api_key"] is key
    (base,) = declared["__orig_bases__"]
    assert get_args(base) == (ForwardRef(message_class(key, RESPONSE).__name__),)


async def mistakes_that_mypy_rejects(link: KafkaLink) -> ProduceResponse:
    """This never runs. `make lint` fails if one of its `type: ignore` comments is not needed."""
    response = await link.send(12, FetchRequest(), 1_000)
    assert_type(response, FetchResponse)
    assert response.eror_code == 0  # type: ignore[attr-defined]
    await link.send(ApiKey.PRODUCE, 12, FetchRequest(), 1_000)  # type: ignore[arg-type, call-arg]
    return response  # type: ignore[return-value]
