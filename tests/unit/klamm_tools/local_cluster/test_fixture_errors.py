"""What the fixture tells the author of a test who has made a mistake."""

import enum
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from klamm.quorum_status.wording import LOGS_LOST_ADVICE
from klamm_tools.admin_client.kafka_client import _SEE_STATUS
from klamm_tools.local_cluster.host.error_messages import for_tests
from klamm_tools.local_cluster.processes.node_process import last_log_lines
from klamm_tools.testing import AsyncCluster, Cluster


class Topic(enum.Enum):
    ORDERS = "orders"


MISTAKES: dict[str, Callable[[Any], Any]] = {
    "the arguments are (name, *, partitions=1,": lambda kafka: kafka.create_topic("a", 3),
    "records: topic must be str, got ['a']": lambda kafka: kafka.records(["a"]),
    "each of *names must be str, got ['a']": lambda kafka: kafka.delete_topics(["a"]),
    "name must be str, got <Topic.ORDERS": lambda kafka: kafka.create_topic(Topic.ORDERS),
    "node must be str, got the function leader": lambda kafka: kafka.kill(kafka.leader),
    "retention_ms must be str or float": lambda kafka: kafka.create_topic("a", retention_ms=None),
    "times must be int": lambda kafka: kafka.refuse("Produce", "CORRUPT_MESSAGE", "2"),
    "each of *values must be str or bytes or None": lambda kafka: kafka.produce("a", {}),
    "in headers must": lambda kafka: kafka.produce("a", "b", headers={"attempt": 1}),
    "condition must be Callable, got True": lambda kafka: kafka.until(True),
    "members must be int or None": lambda kafka: kafka.wait_for_group("a", members="2"),
    "env must be Mapping or None": lambda kafka: kafka.application("true", env=["A=1"]),
}


@pytest.mark.parametrize("message", MISTAKES)
async def test_a_mistake_names_its_argument(message: str) -> None:
    with pytest.raises(TypeError, match=re.escape(message)):
        MISTAKES[message](Cluster())
    with pytest.raises(TypeError, match=re.escape(message)):
        await MISTAKES[message](AsyncCluster())


@pytest.mark.parametrize("message", [_SEE_STATUS, LOGS_LOST_ADVICE])
def test_no_command_is_advised(message: str) -> None:
    assert "`klamm " in message
    assert "`klamm " not in for_tests(message)


def test_a_log_is_quoted_instead_of_named(tmp_path: Path) -> None:
    log = tmp_path / "broker-1.log"
    log.write_text("the disk is broken")
    assert for_tests(last_log_lines(log)) == "the disk is broken"
