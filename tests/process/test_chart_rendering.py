"""The Helm chart is linted and rendered, without a cluster. Skipped if there is no Helm.

tests/kubernetes installs it.
"""

import re
import shutil
import subprocess
import textwrap

import pytest

from klamm.common.config.broker import BrokerConfig
from klamm.common.config.controller import ControllerConfig
from klamm.common.config.sources import from_environment, from_file
from tests.process.doc_pages import ROOT

CHART = ROOT / "deploy" / "helm" / "klamm"
BOTH = "broker,controller"

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(shutil.which("helm") is None, reason="Helm is not installed"),
]


def helm(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["helm", *arguments, CHART], capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("values", "roles"),
    [
        ("console=true,image.pullSecrets={a}", 3 * ["controller"] + 3 * ["broker"]),
        ("combined=true,brokers=4,storage.className=fast", [BOTH, BOTH, BOTH, "broker"]),
        ("controllers=1,brokers=1", ["controller", "broker"]),
    ],
)
def test_nodes_accept_their_configuration(values: str, roles: list[str]) -> None:
    # As from a file, this number is a float in Helm.
    options = ("--set", values, "--set-json", 'settings={"log.retention.ms": 604800000}')
    linted, rendered = helm("lint", "--strict", *options), helm("template", "shop", *options)
    assert (linted.returncode, rendered.returncode) == (0, 0), linted.stdout + rendered.stderr
    variables = dict(re.findall(r'- name: ([A-Z_]+)\n +value: "?([^"\n]+)', rendered.stdout))
    found = {}
    for text in re.findall(r"\.properties: \|\n((?:    .*\n)+)", rendered.stdout):
        given = (*from_file("file", textwrap.dedent(text)), *from_environment(variables))
        own = next(each.text for each in given if each.key == "process.roles")
        for role in own.split(","):
            config = (BrokerConfig if role == "broker" else ControllerConfig).from_sources(given)
            assert config.settings.integer("log.retention.ms") == 604_800_000
            found[config.node_id] = own
    assert found == dict(enumerate(roles, 1))


@pytest.mark.parametrize(
    ("values", "name"),
    [
        ("brokres=4", "brokres"),
        ("controllers=2", "controllers"),
        ("combined=true,brokers=2", "brokers=2"),
        ("storage.size=1GB", "size"),
        ("resources.limits.memory=lots", "memory"),
        (r"settings.num\.partitons=6", "num.partitons"),
        (r"settings.num\.partitions=0", "num.partitions"),
        (r"settings.log\.cleanup\.policy=shred", "log.cleanup.policy"),
        (r"settings.default\.replication\.factor=4", "default.replication.factor"),
        ("settings.listeners=PLAINTEXT://:1", "settings.listeners"),
    ],
)
def test_a_wrong_value_is_refused_by_name(values: str, name: str) -> None:
    refused = helm("template", "--set", values)
    assert refused.returncode != 0
    assert name in refused.stderr
