"""Which processes `kafka-server-stop` takes for nodes."""

import pytest

from klamm import run_node
from klamm_tools.kafka_cli.server_stop import node_arguments


@pytest.mark.parametrize(
    ("words", "is_node"),
    [
        (run_node.command("broker", "a.properties"), True),
        (run_node.command("controller", "--end-with-stdin", "--signals-to-parent"), True),
        (("python", "-P", "-m", "klamm_tools.server"), True),
        (run_node.command("broker", "a.properties", "--end-with-stdin"), False),
        (run_node.command("controller.recovery", "--dir", "data"), False),
        (("grep", "klamm.run_node", "broker"), False),
        (("",), False),
    ],
)
def test_only_nodes_of_kafka_server_start_are_found(words: tuple[str, ...], is_node: bool) -> None:
    assert (node_arguments(words) is not None) == is_node
