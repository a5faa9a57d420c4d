"""Starts the nodes of a run: each reports its memory, and each broker has a SASL listener too."""

import sys
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from confluent_kafka.admin import (
    AdminClient,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from klamm_tools.local_cluster.processes import credentials
from klamm_tools.local_cluster.processes.layout import NodeKind, NodeLayout
from tests.process.running import Running, free_address
from tests.process.workload import Settings
from tests.soak.settings import CLIENT_SETTINGS, STALL_S

ROOT = Path(__file__).resolve().parents[2]

USER = "soak"
PASSWORD = "soak-secret"
REAUTHENTICATE_MS = 60_000

SASL_OVERRIDES = {
    "listener.security.protocol.map": "CONTROLLER:SSL,SSL:SSL,SASL_SSL:SASL_SSL",
    "super.users": f"{credentials.SUPER_USERS};User:{USER}",
    "sasl.enabled.mechanisms": "SCRAM-SHA-256",
    "connections.max.reauth.ms": str(REAUTHENTICATE_MS),
}


class Nodes:
    """The nodes of a cluster in `directory`. If `is_leaking`, they have the leaks of `planted`."""

    def __init__(self, directory: Path, *, is_leaking: bool) -> None:
        self._directory = directory
        self._health = "leaking" if is_leaking else "healthy"
        self._sasl_addresses: defaultdict[str, str] = defaultdict(free_address)

    def memory_report(self, name: str) -> Path:
        """The file in which a node reports its memory in use (see `node`)."""
        return self._directory / "logs" / f"{name}.memory"

    def command(self, node: NodeLayout, properties: Path) -> Sequence[str]:
        """The command line of a node; see `NodeCommand`."""
        arguments = [node.kind.value, str(properties), "--end-with-stdin"]
        if node.kind is NodeKind.BROKER:
            sasl_address = self._sasl_addresses[node.name]
            arguments += ["--override", f"listeners=SSL://{node.address},SASL_SSL://{sasl_address}"]
        python = ("env", f"PYTHONPATH={ROOT}", sys.executable, "-P", "-m", "tests.soak.node")
        return (*python, str(self.memory_report(node.name)), self._health, *arguments)

    def add_sasl_user(self, cluster: Running) -> Settings:
        """Create a SCRAM user, and return the settings of a client that logs in as that user."""
        admin = AdminClient({**cluster.client_settings, **CLIENT_SETTINGS})
        info = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4_096)
        change = UserScramCredentialUpsertion(USER, info, PASSWORD.encode())
        admin.alter_user_scram_credentials([change])[USER].result(STALL_S)
        return {
            "bootstrap.servers": ",".join(self._sasl_addresses.values()),
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(credentials.authority_file(self._directory)),
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": USER,
            "sasl.password": PASSWORD,
            **CLIENT_SETTINGS,
        }
