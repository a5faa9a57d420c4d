"""Replaces Bitnami's default password for brokers by a random one, on a single node.

If a Compose file has passwords only for clients, anyone could still log in as the broker. Its only
voter cannot see whether the file has further brokers, which would know only the default. So it
starts with a random password, and restarts with the default once another broker registers.
"""

import asyncio
from contextlib import suppress

from klamm.common.errors import KlammError
from klamm.config.broker import BrokerConfig
from klamm_tools.container.configuration import Configuration, Machine
from klamm_tools.container.credentials import DEFAULT_PASSWORD

FILE_NAME = "inter-broker-password"
POLL_MS = 2_000


class OwnPassword:
    """The brokers' password of one container."""

    def __init__(self, config: Configuration, directory: str, machine: Machine) -> None:
        self.random_file: str | None = None
        """The file in which `get` has found a random password."""
        controllers = config.members("controller.quorum.voters") or config.members(
            "controller.quorum.bootstrap.servers"
        )
        has_both_roles = set(config.members("process.roles")) == {"broker", "controller"}
        self._may_be_single = has_both_roles and len(controllers) == 1
        self._path = f"{directory}/{FILE_NAME}"
        self._machine = machine

    def get(self) -> str:
        password = self._machine.secret(self._path) if self._may_be_single else DEFAULT_PASSWORD
        if password != DEFAULT_PASSWORD:
            self.random_file = self._path
        return password


async def wait_for_another_broker(config: BrokerConfig) -> None:
    """Return once a broker other than this one is registered."""
    # Imported here, since few containers get this far, and gRPC takes 20 MB.
    from klamm.controller_client.client import ControllerClient
    from klamm.rpc.transport import Transport
    from klamm.v1.metadata_pb2 import ListBrokersRequest

    client = ControllerClient(
        config.controller_quorum_bootstrap_servers,
        transport=Transport(config.controller_tls),
        is_node=True,
    )
    try:
        while True:
            with suppress(KlammError):  # The node reports its own problems.
                listed = await client.list_brokers(ListBrokersRequest(page_size=2), POLL_MS)
                if any(broker.broker_id != config.node_id for broker in listed.brokers):
                    return
            await asyncio.sleep(POLL_MS / 1_000)
    finally:
        await client.close()
