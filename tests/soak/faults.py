"""What is done to the cluster now and then. It has recovered from one fault before the next."""

import random
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Sequence

from klamm_tools.local_cluster.processes import credentials
from klamm_tools.local_cluster.processes.certificate_authority import Authority, Certificate
from tests.process.running import Running
from tests.soak.settings import ROUNDS_STALL_S, STALL_S
from tests.soak.workers import Client

LASTING = ("controller-1", "broker-1")
"""These nodes are paused, but never restarted, so that a slow leak adds up in them."""

CALM_S = (5.0, 25.0)
"""The shortest and the longest time between a recovery and the next fault."""
ABSENCE_S = (0.1, 12.0)
"""How long a node is down or paused: from less than a heartbeat to more than a session."""
DAY_S = 86_400


class Faults(Client):
    """Causes each kind of fault once, in random order, and then again."""

    name = "faults"
    unit = "faults"
    stall_s_max = ROUNDS_STALL_S

    def __init__(self, cluster: Running, rng: random.Random) -> None:
        super().__init__()
        self.caused = Counter[str]()
        self._cluster = cluster
        self._rng = rng
        self._certificate_days = 365
        self._kinds: dict[str, Callable[[], None]] = {
            "kills of a broker": lambda: self._kill(self._mortal(cluster.brokers)),
            "kills of a controller": lambda: self._kill(self._controller_to_end()),
            "kills of both": lambda: self._kill(
                self._controller_to_end(), self._mortal(cluster.brokers)
            ),
            "pauses of a broker": lambda: self._pause(rng.choice(cluster.brokers)),
            "pauses of the active controller": lambda: self._pause(cluster.active_controller()),
            "restarts of a broker": lambda: self._restart(self._mortal(cluster.brokers)),
            "restarts of a controller": lambda: self._restart(self._controller_to_end()),
            "moves of a replica": self._move,
            "renewals of all certificates": self._renew_certificates,
            "transfers of the quorum's leadership": lambda: self._transfer(LASTING[0]),
        }
        self._next: list[str] = []

    def counts(self) -> Sequence[int]:
        return (sum(dict(self.caused).values()),)

    def step(self) -> None:
        if self.stopping.wait(self._rng.uniform(*CALM_S)):
            return
        self._check_that_all_run()
        if not self._next:
            self._next = self._rng.sample(list(self._kinds), len(self._kinds))
        kind = self._next.pop()
        self._kinds[kind]()
        self._cluster.wait_in_sync(STALL_S)
        self.caused[kind] += 1

    def close(self) -> None:
        self._check_that_all_run()

    def _check_that_all_run(self) -> None:
        for node, state in self._cluster.nodes.items():
            assert state == "running", f"{node} has ended by itself"

    def _mortal(self, nodes: Sequence[str]) -> str:
        return self._rng.choice([node for node in nodes if node not in LASTING])

    def _controller_to_end(self) -> str:
        """The active controller, unless that is the lasting one."""
        active = self._cluster.active_controller()
        return self._mortal(self._cluster.controllers) if active in LASTING else active

    def _stay_absent(self) -> None:
        self.stopping.wait(self._rng.uniform(*ABSENCE_S))

    def _kill(self, *nodes: str) -> None:
        for node in nodes:
            self._cluster.kill(node)
        self._stay_absent()
        for node in nodes:
            self._start(node)

    def _pause(self, node: str) -> None:
        with self._cluster.paused(node):
            self._stay_absent()

    def _restart(self, node: str) -> None:
        self._cluster.stop(node)
        self._start(node)

    def _start(self, node: str) -> None:
        self._cluster.start_node(node)
        self._cluster.harness.note(f"{node} started")

    def _move(self) -> None:
        """Take a replica from a broker, and let the broker copy it again. With three brokers there
        is no other place for it. Internal topics are moved too."""
        topics = [topic for topic in self._cluster.topics() if not topic.name.startswith("passing")]
        topic = self._rng.choice(topics)
        partition = f"{topic.name}:{self._rng.randrange(len(topic.partitions))}"
        brokers = [str(self._cluster.node_id(name)) for name in self._cluster.brokers]
        self._rng.shuffle(brokers)
        self._klamm("reassign", partition, "--to", ",".join(brokers[1:]))
        self._klamm("reassign", partition, "--to", ",".join(brokers))

    def _transfer(self, controller: str) -> None:
        self._klamm("quorum", "transfer", "--to", controller)

    def _klamm(self, *words: str) -> None:
        """Not `tests.process.commands.klamm`, which takes over the output of all threads."""
        self._cluster.harness.note(f"klamm {' '.join(words)}")
        command = [
            sys.executable,
            "-m",
            "klamm_tools.cli",
            *words,
            "--dir",
            str(self._cluster.directory),
        ]
        done = subprocess.run(command, capture_output=True, text=True, timeout=STALL_S, check=False)
        assert done.returncode == 0, f"klamm {' '.join(words)}: {done.stdout}{done.stderr}"

    def _renew_certificates(self) -> None:
        """Each is valid for ten days more than the last, by which a node shows that it uses it."""
        self._cluster.harness.note("certificates renewed")
        self._certificate_days += 10
        trusted = credentials.authority_file(self._cluster.directory)
        key = trusted.with_suffix(".key")
        authority = Authority.load(Certificate(key.read_bytes(), trusted.read_bytes()))
        for node in self._cluster.nodes:
            issued = authority.issue(credentials.NODE, credentials.HOSTS, self._certificate_days)
            new = trusted.with_name(f"{node}.new")
            new.write_bytes(issued.key + issued.certificate)
            new.replace(new.with_suffix(".pem"))
        self._cluster.until(
            lambda: all(map(self._has_new_certificate, self._cluster.nodes)),
            "all nodes to use their new certificates",
            STALL_S,
        )

    def _has_new_certificate(self, node: str) -> bool:
        left_s = [
            float(line.split()[-1])
            for line in self._cluster.metrics(node).splitlines()
            if line.startswith("klamm_certificate_expiry_seconds")
        ]
        return bool(left_s) and min(left_s) > (self._certificate_days - 1) * DAY_S
