"""A closed connection is freed at once, without the garbage collector.

With TLS it has more than 100 kB of buffers, but few objects, so the collector would come for it
only after hours. A broker once grew by a megabyte a minute while consumers came and went.
"""

import gc
import weakref
from asyncio.sslproto import SSLProtocol
from collections.abc import Iterator
from pathlib import Path

import pytest

from broker.listener.connection import Connection
from klamm.config.client import client_security
from klamm.net.kafka_link import KafkaLink
from klamm.protocol.messages.metadata import MetadataRequest
from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.deadline import DEADLINE_MS, wait_until
from tests.unit.broker.api.one_broker import OneBroker
from tests.unit.broker.listener.live import SASL_KEYS

LOGIN = 'x.PlainLoginModule required username="alice" password="secret";'


@pytest.fixture(autouse=True)
def without_the_collector() -> Iterator[None]:
    gc.collect()
    gc.disable()
    yield
    gc.enable()


def protocols() -> "weakref.WeakSet[object]":
    """All ends of connections that exist now."""
    kinds = (Connection, KafkaLink, SSLProtocol)
    return weakref.WeakSet(found for found in gc.get_objects() if isinstance(found, kinds))


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["PLAINTEXT", "SSL", "SASL_SSL"])
async def test_both_ends_are_freed(tmp_path: Path, protocol: str) -> None:
    authority = Authority.new("tests")
    issued = authority.issue("CN=broker", ["127.0.0.1"])
    (tmp_path / "broker.pem").write_bytes(issued.key + issued.certificate)
    (tmp_path / "authority.pem").write_bytes(authority.pem.certificate)
    (tmp_path / "data").mkdir()
    keys = {
        **(SASL_KEYS if protocol == "SASL_SSL" else {}),
        "listeners": f"{protocol}://127.0.0.1:0",
        "ssl_keystore_location": str(tmp_path / "broker.pem"),
    }
    security = client_security(
        "client.properties",
        f"security.protocol={protocol}\nssl.truststore.location={tmp_path}/authority.pem\n"
        f"sasl.mechanism=PLAIN\nsasl.jaas.config={LOGIN}",
    )
    async with OneBroker(tmp_path / "data", **keys).serving() as broker:
        others = protocols()
        port = broker.listeners.ports[protocol]
        link = await KafkaLink.connect("test", "127.0.0.1", port, DEADLINE_MS, security)
        await link.send(9, MetadataRequest(topics=[]), DEADLINE_MS)
        ends = protocols() - others
        assert len(ends) == (2 if protocol == "PLAINTEXT" else 4)
        link.close()
        del link
        await wait_until(lambda: not ends)
