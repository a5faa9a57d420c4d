"""Checks of the Compose files that need no Docker engine."""

import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from klamm_tools.cli import container
from klamm_tools.local_cluster.processes.ports import FREE_PORTS

ROOT = Path(__file__).resolve().parents[3]
CLUSTER = ROOT / "deploy" / "docker-compose.yml"
SWITCHED = sorted((ROOT / "tests" / "docker" / "switched").glob("*.yml"))

COPIES = "0123456789"
"""The values of KLAMM_COPY. The last one is the default."""
FIRST_OUTGOING_PORT = 32_768
"""The default of Linux. On macOS and Windows, the range begins later."""


def services(path: Path, **variables: str) -> dict[str, Any]:
    """The services of a Compose file, with each `${NAME:-default}` substituted."""
    text = re.sub(
        r"\$\{(\w+):-(.*?)\}", lambda match: variables.get(match[1], match[2]), path.read_text()
    )
    return dict(yaml.safe_load(text)["services"])


def port_mappings(path: Path, **variables: str) -> list[list[str]]:
    return [
        mapping.split(":")
        for service in services(path, **variables).values()
        for mapping in service.get("ports", ())
    ]


def published_ports(path: Path, copy: str) -> list[int]:
    return [int(mapping[-2]) for mapping in port_mappings(path, KLAMM_COPY=copy)]


@pytest.mark.parametrize("path", [CLUSTER, *SWITCHED], ids=lambda path: path.name)
def test_no_published_port_can_be_picked_at_random(path: Path) -> None:
    """A container cannot start if an outgoing connection or a local cluster took its port."""
    ports = {port for copy in COPIES for port in published_ports(path, copy)}
    assert {port for port in ports if port >= FIRST_OUTGOING_PORT or port in FREE_PORTS} == set()


def test_copies_of_the_cluster_share_no_port() -> None:
    ports = [port for copy in COPIES for port in published_ports(CLUSTER, copy)]
    assert len(ports) == len(set(ports)) > 0


def test_ports_are_published_on_loopback_unless_overridden() -> None:
    assert {mapping[0] for mapping in port_mappings(CLUSTER)} == {"127.0.0.1"}
    overridden = port_mappings(CLUSTER, KLAMM_BIND_ADDRESS="192.0.2.1")
    assert {mapping[0] for mapping in overridden} == {"192.0.2.1"}


@pytest.mark.parametrize("name", ["broker-4", "broker-5", "broker-6"])
def test_brokers_advertise_the_published_address(name: str) -> None:
    """`localhost` may resolve to ::1, where nothing listens."""
    broker = services(CLUSTER)[name]
    published = broker["ports"][0].removesuffix(":9092")
    assert broker["environment"]["KAFKA_ADVERTISED_LISTENERS"].endswith(f"://{published}")


def test_hostnames_match_service_names() -> None:
    """Otherwise the name does not resolve after a plain `docker network connect`."""
    for name, service in services(CLUSTER).items():
        assert service.get("hostname") == name


def test_console_needs_no_profile_and_no_options(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    console = services(CLUSTER)["console"]
    assert "profiles" not in console
    # Any controller may be the last one running, including those of a profile.
    expected = tuple(f"{name}:9093" for name in services(CLUSTER) if name.startswith("controller-"))
    assert container.controllers(console["environment"]) == expected


def test_console_listens_on_the_port_that_is_published() -> None:
    """The console logs its own address."""
    console = services(CLUSTER)["console"]
    port = console["command"][-1].removeprefix("--port=")
    assert console["ports"][0].endswith(f":{port}:{port}")
