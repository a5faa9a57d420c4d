"""Three controllers and three brokers of Klamm or of Apache Kafka, each a process of its own.

Both systems get the same properties, which name only roles, ports and directories. All other
settings are the defaults, except for a system's own `timeouts`.
"""

import asyncio
import shutil
import signal
import tempfile
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from benchmarks.systems import HOST, System, cpu_s, memory_mb
from benchmarks.wire_client import DEADLINE_S, Client
from klamm_tools.local_cluster.processes.ports import PortLocks, choose_ports
from tests.process.server import Commands, Server

BROKERS = (1, 2, 3)
CONTROLLERS = (101, 102, 103)
NODES = (*CONTROLLERS, *BROKERS)
WATCH_S = 0.5
NO_REBALANCE_DELAY = {"group.initial.rebalance.delay.ms": "0"}
"""Keeps a new group from waiting for more members, which would hide everything else it does."""
PROPERTIES = """
process.roles={role}
node.id={node}
controller.quorum.voters={voters}
controller.listener.names=CONTROLLER
listeners={listener}://{host}:{port}
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
"""


class Machines:
    """Where the nodes run: all on this machine, unless a subclass says otherwise."""

    def host(self, node: int) -> str:
        return HOST

    def command(self, node: int, command: Sequence[str]) -> Sequence[str]:
        """The command line that runs `command` on the node's machine. Arguments may follow it."""
        return command

    def commands(self, node: int, system: System) -> Commands:
        """The commands of a system on the node's machine."""
        return Commands(
            storage=tuple(self.command(node, system.commands.storage)),
            start=tuple(self.command(node, system.commands.start)),
        )


class Checkout(Machines):
    """The nodes of Klamm run the code of a directory, such as that of an earlier commit."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory.absolute()

    def command(self, node: int, command: Sequence[str]) -> Sequence[str]:
        return ("env", f"PYTHONPATH={self._directory}", *command)


class Nodes:
    """The processes of a cluster, by node id. Create it with `run_with_nodes` or `started`."""

    def __init__(
        self, system: System, directory: Path, ports: dict[int, int], machines: Machines
    ) -> None:
        self.system = system
        self._machines = machines
        self.ports = ports
        self._servers = {
            node: Server(directory, str(node), machines.commands(node, system)) for node in NODES
        }
        self._stopping: set[int] = set()

    def format(self) -> None:
        """Write the properties of all nodes, and format their directories."""
        voters = ",".join(f"{node}@{self.address(node)}" for node in CONTROLLERS)
        for node, server in self._servers.items():
            properties = PROPERTIES.format(
                role="broker" if node in BROKERS else "controller",
                node=node,
                voters=voters,
                listener="PLAINTEXT" if node in BROKERS else "CONTROLLER",
                host=self._machines.host(node),
                port=self.ports[node],
            )
            server.configure(properties, self.system.timeouts)
        with ThreadPoolExecutor(len(NODES)) as threads:
            list(threads.map(Server.format, self._servers.values()))

    def data_directory(self, node: int) -> Path:
        return self._servers[node].data

    def replace_disk(self, node: int) -> None:
        """Give a node that is down an empty directory."""
        shutil.rmtree(self.data_directory(node))
        self._servers[node].format()

    def configure(self, key: str, value: str) -> None:
        """Add a property for the next start of all nodes."""
        for server in self._servers.values():
            server.add_properties(f"{key}={value}")

    def start(self, *nodes: int) -> None:
        """Start processes, without waiting for them."""
        for node in nodes:
            self._servers[node].start()

    def kill(self, *nodes: int) -> None:
        """Send SIGKILL, and wait until the processes have ended."""
        # All signals come first, so that no node has time to react to the end of another.
        self._signal(signal.SIGKILL, *nodes)
        for node in nodes:
            self._servers[node].kill()

    def kill_all(self) -> None:
        for server in self._servers.values():
            server.kill()

    async def shut_down(self, node: int) -> None:
        """Send SIGTERM, and wait until the node has shut down gracefully."""
        self._stopping.add(node)
        await asyncio.to_thread(self._servers[node].stop, DEADLINE_S)
        self._stopping.remove(node)

    def pause(self, *nodes: int) -> None:
        """Send SIGSTOP. Like a lost machine, the nodes go silent but close no connection."""
        self._signal(signal.SIGSTOP, *nodes)

    def resume(self, *nodes: int) -> None:
        self._signal(signal.SIGCONT, *nodes)

    def client(self, *, avoid: int | None = None) -> Client:
        """A new client, which gets its metadata from another broker than `avoid`."""
        source = next(broker for broker in BROKERS if broker != avoid)
        addresses = {
            broker: (self._machines.host(broker), self.ports[broker]) for broker in BROKERS
        }
        return Client(addresses, source)

    def address(self, node: int) -> str:
        return f"{self._machines.host(node)}:{self.ports[node]}"

    def pid(self, node: int) -> int:
        return self._servers[node].process.pid

    @property
    def pids(self) -> list[int]:
        """The process ids of all nodes, which must be running."""
        return list(map(self.pid, NODES))

    def cpu_s(self, nodes: Iterable[int]) -> float:
        """The CPU time that these nodes have used together."""
        return sum(cpu_s(self.pid(node)) for node in nodes)

    def memory_mb(self, nodes: Iterable[int]) -> list[float]:
        """The resident set size of each of these nodes."""
        return [memory_mb(self.pid(node)) for node in nodes]

    def log(self, node: int) -> str:
        return self._servers[node].log()

    def fencings(self) -> Counter[int]:
        """For each broker, how often the controllers have fenced it without being asked to."""
        logs = "".join(self.log(controller) for controller in CONTROLLERS)
        lines = self.system.fencing.findall(logs)
        return Counter(int(broker) for line in lines for broker in line.split(","))

    def check(self) -> None:
        """Check that no node has exited by itself.

        Raises:
            NodeFailedError: With the end of that node's log.
        """
        for node, server in self._servers.items():
            if node not in self._stopping:
                server.check()

    async def watch(self) -> None:
        """Repeat `check` until it fails."""
        while True:
            await asyncio.sleep(WATCH_S)
            self.check()

    def _signal(self, number: signal.Signals, *nodes: int) -> None:
        for node in nodes:
            self._servers[node].process.send_signal(number)


async def run_with_nodes(
    system: System,
    work: Callable[[Nodes], Awaitable[None]],
    keep: Path | None = None,
    machines: Machines | None = None,
) -> None:
    """Call `work` with nodes that are formatted but not started, and kill them afterwards.

    Args:
        system: Whose nodes.
        work: The measurements.
        keep: A new directory that keeps the data and logs. By default, they are deleted.
        machines: Where the nodes run. By default, on this machine.

    Raises:
        NodeFailedError: A node has failed, and `work` was cancelled.
    """
    with _formatted(system, keep, machines) as nodes:
        await _watched(nodes, work(nodes))


@contextmanager
def started(
    system: System, properties: Mapping[str, str], machines: Machines | None = None
) -> Iterator[Nodes]:
    """Run a cluster with these additional properties, for a benchmark with blocking clients.

    Raises:
        NodeFailedError: A node did not start, or had exited by itself at the end of the block.
    """

    async def wait_for_brokers(nodes: Nodes) -> None:
        with nodes.client() as client:
            await _watched(nodes, client.wait_for_brokers())

    with _formatted(system, None, machines) as nodes:
        for key, value in properties.items():
            nodes.configure(key, value)
        nodes.start(*NODES)
        asyncio.run(wait_for_brokers(nodes))
        yield nodes
        nodes.check()


async def _watched(nodes: Nodes, work: Awaitable[None]) -> None:
    """Await `work`, but cancel it if a node exits by itself."""
    tasks = [asyncio.ensure_future(work), asyncio.ensure_future(nodes.watch())]
    try:
        finished, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finished.pop().result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@contextmanager
def _formatted(system: System, keep: Path | None, machines: Machines | None) -> Iterator[Nodes]:
    with ExitStack() as stack:
        directory = keep or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nodes-")))
        locks = stack.enter_context(closing(PortLocks()))
        ports = choose_ports(0, len(NODES), locks)[: len(NODES)]
        nodes = Nodes(
            system, directory, dict(zip(NODES, ports, strict=True)), machines or Machines()
        )
        stack.callback(nodes.kill_all)
        nodes.format()
        yield nodes
