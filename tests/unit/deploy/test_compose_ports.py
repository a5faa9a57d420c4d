"""Compose files publish only ports that nothing else picks at random.

A container does not start if an outgoing connection or a local cluster has taken one of its ports.
"""

from pathlib import Path

import pytest
import yaml

from klamm.local_cluster.processes.ports import FREE_PORTS

ROOT = Path(__file__).resolve().parents[3]
CLUSTER = ROOT / "deploy" / "docker-compose.yml"
SWITCHED = sorted((ROOT / "tests" / "docker" / "switched").glob("*.yml"))

COPIES = "0123456789"
"""The values of KLAMM_COPY. The last one is the default."""
FIRST_OUTGOING_PORT = 32_768
"""The default of Linux. On macOS and Windows, the range begins later."""


def published_ports(path: Path, copy: str = "9") -> list[int]:
    text = path.read_text().replace("${KLAMM_COPY:-9}", copy)
    services = yaml.safe_load(text)["services"].values()
    mappings = [mapping for service in services for mapping in service.get("ports", ())]
    return [int(mapping.partition(":")[0]) for mapping in mappings]


@pytest.mark.parametrize("path", [CLUSTER, *SWITCHED], ids=lambda path: path.name)
def test_no_published_port_can_be_picked_at_random(path: Path) -> None:
    ports = {port for copy in COPIES for port in published_ports(path, copy)}
    assert {port for port in ports if port >= FIRST_OUTGOING_PORT or port in FREE_PORTS} == set()


def test_copies_of_the_cluster_share_no_port() -> None:
    ports = [port for copy in COPIES for port in published_ports(CLUSTER, copy)]
    assert len(ports) == len(set(ports)) > 0
