"""Checks of the Compose files that need no Docker engine."""

import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from klamm.config.load import Arguments, load_broker, load_controller
from klamm.security import tls
from klamm_tools.cli import container
from klamm_tools.container import secured
from klamm_tools.container.upgrade_gate import Verdict, is_open
from klamm_tools.local_cluster.processes.credentials import read_client_security
from klamm_tools.local_cluster.processes.ports import FREE_PORTS

ROOT = Path(__file__).resolve().parents[3]
CLUSTER = ROOT / "deploy" / "docker-compose.yml"
SECURE = CLUSTER.with_name("secure.yml")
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


@pytest.mark.parametrize("name", ["broker-4", "broker-5", "broker-6", "broker-9"])
def test_brokers_advertise_the_published_address(name: str) -> None:
    """`localhost` may resolve to ::1, where nothing listens."""
    broker = services(CLUSTER)[name]
    published = broker["ports"][0].removesuffix(":9092")
    for service in (broker, services(SECURE)[name]):
        assert service["environment"]["KAFKA_ADVERTISED_LISTENERS"].endswith(f"://{published}")


def test_recreating_a_service_recreates_no_other() -> None:
    for path in (CLUSTER, SECURE):
        assert not any("depends_on" in service for service in services(path).values())


def test_the_override_secures_each_service_on_other_volumes() -> None:
    assert services(SECURE).keys() == services(CLUSTER).keys()
    assert all(secured.__name__ in service["entrypoint"] for service in services(SECURE).values())
    plain, secure = (yaml.safe_load(path.read_text())["volumes"] for path in (CLUSTER, SECURE))
    assert all(secure[name]["name"] != volume["name"] for name, volume in plain.items())


@pytest.mark.parametrize("name", ["controller-1", "controller-7", "broker-9"])
def test_a_secured_node_has_no_open_port(name: str, tmp_path: Path) -> None:
    merged = services(CLUSTER)[name]["environment"] | services(SECURE)[name]["environment"]
    environment = {key: str(value or "") for key, value in merged.items()}
    prepared = secured.prepare(tmp_path, name, environment)
    assert secured.prepare(tmp_path, name, environment) == prepared, "the password stays"
    prepared["KAFKA_LOG_DIRS"] = str(tmp_path / "data")
    if name.startswith("broker"):
        broker = load_broker(Arguments(), prepared)
        protocols = {listener.security_protocol for listener in broker.advertised_listeners}
        assert protocols == {"SSL", "SASL_SSL"}
        assert broker.authorizer is not None
    else:
        assert load_controller(Arguments(), prepared).authorizer is not None
    security = read_client_security(tmp_path / "client" / "client.properties")
    assert security.login is not None
    assert security.login.password in prepared["KAFKA_SASL_JAAS_CONFIG"]
    assert security.tls is not None
    assert tls.load(security.tls).key
    for path in tmp_path.rglob("*"):
        assert path.name == "lock" or path.stat().st_mode & 0o077 == 0, path


@pytest.mark.parametrize(
    ("answer", "lagging", "spare", "gates"),
    [
        ("yes", 0, (1, 1), {"in-sync", "controller", "broker"}),
        ("yes", 0, (0, 1), {"in-sync", "broker"}),
        ("yes", 2, (1, 0), set()),
        ("partly", 0, (1, 0), set()),
        ("unknown", None, (None, None), set()),
    ],
)
def test_when_an_upgrade_may_go_on(
    answer: str, lagging: int | None, spare: tuple[int | None, int | None], gates: set[str]
) -> None:
    partitions = None if lagging is None else {"under_replicated": lagging}
    verdict: Verdict = {
        "writes": {"answer": answer, "partitions": partitions},
        "tolerance": {"controllers": spare[0], "brokers": spare[1]},
    }
    assert {gate for gate in ("in-sync", "controller", "broker") if is_open(gate, verdict)} == gates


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
