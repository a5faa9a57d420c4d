"""The setup and cleanup that the pytest fixtures run for each user of a shared cluster."""

import time

from klamm_tools.local_cluster import applications, faults
from klamm_tools.local_cluster.harness import Harness, Outage
from klamm_tools.local_cluster.processes.application import ApplicationProcess
from klamm_tools.local_cluster.timeline import timeline

OUTPUT_LINES_MAX = 50
"""How much of the end of an application's output a failed test's report includes."""


class FunctionScope:
    """One test's use of a cluster, starting with the setup of its fixtures."""

    def __init__(self, harness: Harness) -> None:
        self._harness = harness
        self._began_s = time.time()
        self._fixture_applications: list[ApplicationProcess] = []

    async def keep_applications(self) -> None:
        """Leave the applications that are running now to the fixtures that have started them."""
        self._fixture_applications = [*self._harness.applications]

    async def close_applications(self) -> None:
        """Kill the test's own applications."""
        await applications.close_all_but(self._harness, self._fixture_applications)

    async def report(self) -> list[tuple[str, str]]:
        """The title and text of each section in a failed test's report: each application's output,
        and the timeline."""
        sections = []
        for application in self._harness.applications:
            output = "\n".join(application.output.splitlines()[-OUTPUT_LINES_MAX:])
            sections.append((f"output of the application {application.name}", output))
        events = await timeline(self._harness, self._began_s)
        return [*sections, ("what happened to the Kafka cluster", events)]


async def begin_function_scope(harness: Harness) -> FunctionScope:
    """Begin a test's `FunctionScope`."""
    return FunctionScope(harness)


class FixtureSetup:
    """The setup of a fixture that outlives a test. The faults that it sets belong to it."""

    def __init__(self, harness: Harness) -> None:
        self._harness = harness
        self._faults_before = _faults(harness)
        self._states_before = harness.nodes

    async def keep_faults(self, fixture_id: int) -> None:
        """Keep the faults that were set since the setup began, until the fixture ends."""
        harness = self._harness
        in_blocks = {(outage.node, outage.state) for outage in harness.outages}
        changed = harness.nodes.items() - self._states_before.items() - in_blocks
        harness.outages |= {Outage(node, state) for node, state in changed if state != "running"}
        kept = harness.lasting_faults.setdefault(fixture_id, set())
        kept.update(_faults(harness) - self._faults_before)


def _faults(harness: Harness) -> set[object]:
    return {*harness.faults, *harness.local.network.cuts, *harness.outages}


async def begin_setup(harness: Harness) -> FixtureSetup:
    """Begin a fixture's `FixtureSetup`."""
    return FixtureSetup(harness)


async def end_faults(harness: Harness, owner_id: int) -> None:
    """End the faults of a finished test or fixture, except those that another fixture keeps. Also
    forget them, or a later test's report would name them.

    Raises:
        StartError: A node does not start.
    """
    harness.lasting_faults.pop(owner_id, None)
    await faults.heal_after_test(harness)
    kept = set[object]().union(*harness.lasting_faults.values())
    harness.faults = [fault for fault in harness.faults if fault.outlives_clear or fault in kept]
