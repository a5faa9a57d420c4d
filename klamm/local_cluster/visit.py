"""What the pytest fixtures do for one test, in a cluster that other tests use, too."""

import time

from klamm.local_cluster import applications, faults
from klamm.local_cluster.harness import Harness
from klamm.local_cluster.processes.application import ApplicationProcess
from klamm.local_cluster.timeline import timeline

OUTPUT_LINES_MAX = 50
"""How much of the end of an application's output the report of a failed test has."""


class Visit:
    """The use of a cluster by one test, from the setup of its fixtures on."""

    def __init__(self, harness: Harness) -> None:
        self._harness = harness
        self._began_s = time.time()
        self._of_fixtures: list[ApplicationProcess] = []

    async def keep_applications(self) -> None:
        """Leave the applications that are running now to the fixtures that have started them."""
        self._of_fixtures = [*self._harness.applications]

    async def close_applications(self) -> None:
        """Kill the test's own applications."""
        await applications.close_all_but(self._harness, self._of_fixtures)

    async def end_faults(self) -> None:
        """Heal the cluster, and forget the faults, or the report of a later test would name them.

        Raises:
            StartError: A node does not start.
        """
        harness = self._harness
        await faults.heal(harness)
        harness.faults = [fault for fault in harness.faults if fault.outlives_clear]

    async def report(self) -> list[tuple[str, str]]:
        """The title and text of each section that the report of a failed test has: the output of
        each application, and the timeline."""
        sections = []
        for application in self._harness.applications:
            output = "\n".join(application.output.splitlines()[-OUTPUT_LINES_MAX:])
            sections.append((f"output of the application {application.name}", output))
        events = await timeline(self._harness, self._began_s)
        return [*sections, ("what happened to the Kafka cluster", events)]


async def begin_visit(harness: Harness) -> Visit:
    """Begin a test's `Visit`."""
    return Visit(harness)
