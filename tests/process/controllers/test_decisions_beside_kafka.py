"""Klamm's controller decides like Apache Kafka's, except for the differences in the documentation.

Needs Java and Kafka's jars (`make kafka-jars`); skipped without them.
"""

import asyncio
import re
from collections import Counter
from pathlib import Path

import pytest

from tests.process.oracle import differences, histories
from tests.process.oracle.nodes import Kafka, Klamm
from tests.process.toolchains import needs_java

pytestmark = [pytest.mark.process, pytest.mark.system]

PAGE = Path("docs/reference/kafka-apis.md")
AT_ONCE = 40
"""Histories that run side by side. Most of their time they wait for Kafka to end a session."""


def test_the_page_lists_the_known_differences() -> None:
    _, table = PAGE.read_text().split("## Differences in the controller's decisions")
    assert re.findall(r"^\| (.+?) \|", table, re.MULTILINE)[1:] == list(differences.KNOWN)


@needs_java
@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(60, 80), id="few"),
        pytest.param(range(500), id="many", marks=[pytest.mark.long, pytest.mark.timeout(7_200)]),
    ],
)
async def test_all_other_decisions_are_kafkas(
    tmp_path_factory: pytest.TempPathFactory, seeds: range
) -> None:
    done: Counter[str] = Counter()
    places = asyncio.Semaphore(AT_ONCE)
    async with (
        Klamm.running(tmp_path_factory.mktemp("klamm")) as klamm,
        Kafka.running(tmp_path_factory.mktemp("kafka")) as kafka,
    ):

        async def run(seed: int) -> histories.Difference | None:
            async with places:
                return await histories.run(klamm, kafka, seed, done)

        found = await asyncio.gather(*map(run, seeds))
    unknown = [each for each in found if each and differences.name_of(each) is None]
    assert not unknown, "\n\n".join(map(str, unknown))
    assert done.keys() == histories.WEIGHTS.keys(), "a kind of event has never happened"
