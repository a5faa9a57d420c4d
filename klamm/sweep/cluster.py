"""The cluster of the fixture `kafka`, which can also record requests."""

import time
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any, Self

from klamm.admin.controllers import all_pages
from klamm.cluster.fault_service import NOTICED_MAX, InjectedFault
from klamm.common.errors import KlammError
from klamm.common.faults.fault import Fault
from klamm.common.faults.recorded import RecordedRequest
from klamm.http.listening import listen
from klamm.http.thread import serving
from klamm.sweep.evidence import read_logs
from klamm.sweep.verdict import NOT_LOOKED_AT, Evidence, verdict
from klamm.testing.cluster import Cluster
from klamm.v1 import metadata_pb2

REPLICAS_MIN = 3
"""With fewer replicas, a partition can be unavailable if one is lost."""

VERDICT_S = 1.0
"""About the longest time that `verdict` takes."""
READ_S = 0.4
"""The part of it in which logs are read. To compare their records takes as long."""


class SweptCluster(Cluster):
    """What a sweep needs besides the methods for tests."""

    def __init__(self, **options: Any) -> None:
        """As `Cluster`."""
        super().__init__(**options)
        self._http = ExitStack()

    def start(self) -> Self:
        """As `Cluster.start`. From now on, it is noticed where clients read, for `verdict`."""
        super().start()
        self._run(self._local.faults.notice_reads())
        return self

    def start_recording(self) -> None:
        """Record the requests of clients from now on."""
        self._run(self._local.faults.start_recording())

    def stop_recording(self) -> Sequence[RecordedRequest]:
        """The requests since `start_recording`."""
        return self._run(self._local.faults.stop_recording())

    def can_lose_a_broker(self, since_s: float) -> bool:
        """Whether all partitions have enough replicas for that, and the test has not done anything
        to the cluster itself since then."""
        return not any(at_s >= since_s for at_s, _ in self._done) and all(
            len(partition.replicas) >= REPLICAS_MIN
            for topic in self.topics()
            for partition in topic.partitions
        )

    def inject(self, fault: Fault, *, outlives_reset: bool = False) -> InjectedFault:
        """As `fault`, also for topics that the test has still to create."""
        injected = self._run(self._local.faults.add(fault, outlives_clear=outlives_reset))
        self._faults.append(injected)
        return injected

    def end(self, injected: InjectedFault) -> None:
        """End a fault that outlives resets."""
        self._run(self._local.faults.remove(injected))
        self._faults.remove(injected)

    def serve_http(self) -> str:
        """Serve the HTTP API until `close`. Returns its address."""

        async def serve() -> str:
            return self._http.enter_context(serving(listen(), self._local, self))

        return self._run(serve()).rstrip("/")

    def close(self) -> None:
        """As `Cluster.close`."""
        # The API ends last: gRPC still calls the event loop of a thread that has ended.
        with self._http:
            super().close()

    def timeline(self, since: float = 0.0) -> str:
        """As `Cluster.timeline`, but without errors: in a hook they would end all of pytest."""
        try:
            return super().timeline(since)
        except TimeoutError:
            return "It is unknown, since no controller responds."

    def verdict(self) -> list[str]:
        """What went wrong with the data since the last `reset`, in words; see `sweep.verdict`."""
        began_s = time.monotonic()
        request = metadata_pb2.DescribeTopicsRequest()
        try:
            found = self._ask(
                lambda client: all_pages(client.describe_topics, request, 30_000), READ_S
            )
        except (KlammError, TimeoutError) as error:
            return [f"{NOT_LOOKED_AT} the data, since {str(error) or 'no controller responds'}."]
        # Internal topics first: a transaction that ends meanwhile is not open in the others.
        topics = sorted(found.topics, key=lambda topic: not topic.name.startswith("__"))
        logs, unread = read_logs(self._local.layout.directory, topics, began_s + READ_S)
        faults = self._local.faults
        try:
            self._run(faults.catch_up(), VERDICT_S - READ_S)
            knows_reads = len(faults.noticed) < NOTICED_MAX
        except TimeoutError:
            knows_reads = False
        return verdict(
            Evidence(
                logs=logs,
                noticed=tuple(faults.noticed),
                knows_reads=knows_reads,
                unread=unread,
                now_ms=time.time_ns() // 1_000_000,
            )
        )
