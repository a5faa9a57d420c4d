"""The image's health check asks each role of the node."""

import asyncio
import runpy
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from klamm.common.errors import StartError
from klamm.common.not_ready import NotReady
from klamm.net.health import HealthServer, Pages
from klamm_tools.local_cluster.processes import layout

SCRIPT = Path(__file__).parents[3] / "deploy" / "healthcheck.py"
NO_VOTE = ["no vote"]


def server(reasons: Sequence[str]) -> HealthServer:
    return HealthServer(
        Pages(
            not_alive=list,
            not_ready=lambda: [NotReady(text) for text in reasons],
            metrics=lambda: bytes,
            metrics_content_type="",
        )
    )


async def adjacent_servers(reasons: Sequence[str]) -> tuple[int, HealthServer, HealthServer]:
    """A port, a broker there that is ready, and on the next port a controller with these
    reasons."""
    while True:
        broker = server(())
        controller = server(reasons)
        port = await broker.start("127.0.0.1", 0)
        try:
            await controller.start("127.0.0.1", port + 1)
        except StartError:
            await broker.close()
        else:
            return port, broker, controller


@pytest.mark.slow
@pytest.mark.parametrize(
    ("roles", "controller_says", "status"),
    [
        ("broker,controller", [], 0),
        ("broker,controller", NO_VOTE, 1),
        ("broker,controller", None, 1),
        ("", NO_VOTE, 1),  # The roles are in a file.
        ("", None, 0),
        ("broker", NO_VOTE, 0),  # The next port belongs to another node.
    ],
)
async def test_a_node_with_both_roles_is_healthy_only_if_its_controller_is(
    roles: str, controller_says: list[str] | None, status: int
) -> None:
    """None stands for a closed port."""
    port, broker, controller = await adjacent_servers(controller_says or ())
    if controller_says is None:
        await controller.close()
    variables = {"KAFKA_KLAMM_HTTP_PORT": str(port), "KAFKA_PROCESS_ROLES": roles}
    check = await asyncio.create_subprocess_exec(
        sys.executable, "-S", SCRIPT, env=variables, stdout=asyncio.subprocess.PIPE
    )
    said, _ = await check.communicate()
    await broker.close()
    await controller.close()
    assert check.returncode == status, said
    assert (b"no vote" in said) == bool(status and controller_says)


@pytest.mark.parametrize(("brokers", "controllers"), [(1, 3), (3, 3), (3, 1), (5, 3)])
def test_a_container_with_several_nodes_is_healthy_while_any_broker_is_ready(
    brokers: int, controllers: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KLAMM_BROKERS", str(brokers))
    monkeypatch.setenv("KLAMM_CONTROLLERS", str(controllers))
    count = brokers + controllers
    cluster = layout.new_layout(
        directory=tmp_path,
        cluster_id="one",
        controllers=controllers,
        ports=(*range(9092, 9092 + count), *range(9644, 9644 + count)),
        overrides={},
    )
    main = runpy.run_path(str(SCRIPT))["main"]
    for survivor in cluster.nodes:
        main.__globals__["_is_ready"] = lambda port, ready=survivor.http_port: port == ready
        assert main() == (0 if survivor in cluster.brokers else 1), survivor.name
