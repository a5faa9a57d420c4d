"""docs/how-to/three-hosts.md in three network namespaces, each of which is then cut off.

A host accepts only the ports of the page's table, and the others cannot resolve its own host name.
It has no systemd and no user `klamm`: the test runs the unit's ExecStart itself.
"""

import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.deadline import PROCESSES_S, until
from tests.node_logs import open_pings
from tests.process import doc_pages
from tests.process.doc_pages import COMMANDS
from tests.process.namespaces.network import Network, Unavailable, network

pytestmark = [pytest.mark.process, pytest.mark.system, pytest.mark.long]

PAGE = (doc_pages.ROOT / "docs" / "how-to" / "three-hosts.md").read_text()
HOSTS = (1, 2, 3)
CLIENT = 4
UNIT = "etc/systemd/system/klamm.service"
PRODUCE = "sed 's/.*/&\\t&/' | kafka-console-producer --reader-property parse.key=true"
"""With keys, so that every partition gets records."""
WITHOUT_SYSTEMD = f"""
chown() {{ :; }}
systemctl() {{ exec $(sed -n s/^ExecStart=//p /{UNIT}); }}
"""


class Machines:
    """The hosts and a client. Each has a directory in place of /etc and /var."""

    def __init__(self, net: Network, directory: Path) -> None:
        self.net = net
        self._directory = directory
        names = "".join(f"{net.address(host)} kafka-{host}\n" for host in HOSTS)
        (directory / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
        for host in HOSTS:
            (self.root(host) / UNIT).parent.mkdir(parents=True)
        self.heal()

    def root(self, machine: int) -> Path:
        return self._directory / str(machine)

    def command(self, machine: int, script: str) -> list[str]:
        """The command line that runs a script of the page on a machine."""
        script = re.sub(r"/(etc|var)/", rf"{self.root(machine)}\g<0>", script)
        before = (
            f"mount --bind {self._directory}/hosts /etc/hosts; hostname unknown-{machine}\n"
            f"PATH={COMMANDS}:$PATH ID={machine} CLUSTER_ID=-w8Hc0YVQ5-1bm9rbmFtZQ\n"
        )
        script = before + script.replace("/opt/klamm/bin", COMMANDS)
        return [*self.net.command(machine, ("unshare", "--uts", "bash", "-ec", script))]

    def run(self, machine: int, script: str) -> str:
        command = self.command(machine, script)
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=PROCESSES_S, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def heal(self) -> None:
        """Let only the firewalls drop packets."""
        self.net.heal((*HOSTS, CLIENT))
        ports = [int(port) for port in re.findall(r"^\| (\d+) \|", PAGE, re.MULTILINE)]
        for host in HOSTS:
            self.net.accept_only(host, ports)


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    try:
        with network((*HOSTS, CLIENT)) as net:
            yield Machines(net, tmp_path)
    except Unavailable as error:
        pytest.skip(str(error))


def on_page(where: str) -> str:
    return "".join(block.code for block in doc_pages.blocks(PAGE) if block.comment.endswith(where))


def test_three_hosts_go_on_while_each_is_cut_off(machines: Machines) -> None:
    logs = {host: machines.root(host) / "journal.log" for host in HOSTS}

    def ask(tool: str, hosts: set[int]) -> str:
        servers = ",".join(f"kafka-{host}:9092" for host in hosts)
        return machines.run(CLIENT, f"{tool} --bootstrap-server {servers} --topic orders")

    def wait_in_sync(hosts: set[int]) -> None:
        def is_so() -> bool:
            found = re.findall(r"Isr: ([\d,]+)", ask("kafka-topics --describe", hosts))
            return [set(map(int, isr.split(","))) for isr in found] == 3 * [hosts]

        until(is_so, f"the ISR {hosts}")

    def is_pinged(log: Path) -> bool:
        """The broker by three controllers, and the controller by two."""
        text = log.read_text()
        return open_pings(text) == 5

    with ExitStack() as cleanup:
        nodes = []
        for host, log in logs.items():
            command = machines.command(host, WITHOUT_SYSTEMD + on_page("on each host"))
            output = cleanup.enter_context(log.open("w"))
            nodes.append(subprocess.Popen(command, stdout=output, stderr=output))
            cleanup.callback(nodes[-1].wait)
            cleanup.callback(nodes[-1].kill)
        until(lambda: all(map(is_pinged, logs.values())), "pings through the firewalls")
        brokers = "kafka-broker-api-versions --bootstrap-server kafka-1:9092 || true"
        until(lambda: machines.run(CLIENT, brokers).count("(id: ") == 3, "three brokers")
        machines.run(CLIENT, on_page("on a client"))
        wait_in_sync({*HOSTS})

        for lost in HOSTS:
            for other in {*HOSTS, CLIENT} - {lost}:
                machines.net.cut(lost, other)
                machines.net.cut(other, lost)
            wait_in_sync({*HOSTS} - {lost})
            ask(f"seq {lost}0 {lost}9 | {PRODUCE}", {*HOSTS} - {lost})
            machines.heal()
            wait_in_sync({*HOSTS})
        read = ask("kafka-console-consumer --from-beginning --max-messages 30", {*HOSTS})
        assert sorted(map(int, read.split())) == [*range(10, 40)]

        nodes[0].terminate()
        assert nodes[0].wait(PROCESSES_S) == 0
    assert not [log for log in logs.values() if "Traceback" in log.read_text()]
    if shutil.which("systemd-analyze"):
        assert machines.run(1, f"systemd-analyze verify /{UNIT} 2>&1 | grep klamm || true") == ""
