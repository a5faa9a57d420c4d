"""Which ports of a real node demand a client certificate when `ssl.client.auth=required`.

Apache Kafka 4.4 behaves in the same way on its SSL and SASL_SSL listeners.
"""

import socket
import ssl
from contextlib import suppress
from pathlib import Path

import pytest

from klamm.protocol.api import ApiKey
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from tests.deadline import DEADLINE_S
from tests.process.running import free_address, free_port
from tests.process.secured import SecuredNode
from tests.unit.broker.listener.blocking import frame

pytestmark = pytest.mark.process

KAFKA_REQUEST = frame(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


def responds(address: str, request: bytes, context: ssl.SSLContext) -> bool:
    host, _, port = address.rpartition(":")
    with (
        socket.create_connection((host, int(port)), DEADLINE_S) as plain,
        suppress(ssl.SSLError, ConnectionError),
        context.wrap_socket(plain, server_hostname=host) as peer,
    ):
        peer.sendall(request)
        return bool(peer.recv(1))
    return False


def test_the_broker_wide_key_applies_to_all_ports_except_sasl_ssl(tmp_path: Path) -> None:
    node = SecuredNode(tmp_path)
    strict = free_address()
    http_port = free_port()
    lines = [line for line in node.file.read_text().splitlines() if "ssl.client.auth" not in line]
    others = f"MUTUAL://{node.mutual},CONTROLLER://{node.quorum}"
    lines += [
        "ssl.client.auth=required",
        f"listeners=SASLTLS://{node.sasl_tls},STRICT://{strict},{others}",
        "listener.security.protocol.map=SASLTLS:SASL_SSL,STRICT:SASL_SSL,MUTUAL:SSL,CONTROLLER:SSL",
        "listener.name.strict.ssl.client.auth=required",
        "klamm.http.tls=true",
        f"klamm.http.port={http_port}",
    ]
    node.file.write_text("\n".join(lines))
    ports = {
        "SASL_SSL": (node.sasl_tls, KAFKA_REQUEST),
        "SASL_SSL with its own key": (strict, KAFKA_REQUEST),
        "SSL": (node.mutual, KAFKA_REQUEST),
        "controller": (node.quorum, HTTP2_PREFACE),
        "HTTP": (f"127.0.0.1:{http_port}", b"GET /livez HTTP/1.1\r\n\r\n"),
    }
    context = ssl.create_default_context(cafile=node.authority)
    context.set_alpn_protocols(["h2"])
    with node:
        node.start()
        node.wait_logged("Kafka Server started")
        assert [name for name in ports if responds(*ports[name], context)] == ["SASL_SSL"]
        context.load_cert_chain(tmp_path / "alice.pem")
        assert [name for name in ports if responds(*ports[name], context)] == list(ports)
    assert "set listener.name.sasltls.ssl.client.auth to required" in node.log()
