"""The Helm chart is linted and rendered, without a cluster, as Argo CD does. Skipped if there is no
Helm.

tests/kubernetes installs it.
"""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from klamm.config.broker import BrokerConfig
from klamm.config.controller import ControllerConfig
from klamm.config.security_keys import SECURITY_KEYS
from klamm.config.sources import ConfigEntry, from_environment, key_of_variable, variable_of_key
from tests.process.doc_pages import ROOT

CHART = ROOT / "deploy" / "helm" / "klamm"
BOTH = "broker,controller"
LAYOUTS = ("combined=false", "combined=true")
MIB = 1024 * 1024
CHART_LOAD = (
    "1,000 replicas, 200 idle connections, 50 consumers, 100 records per second, 10 watchers"
)
"""The row of the sizing page that the chart's requests are for."""

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(shutil.which("helm") is None, reason="Helm is not installed"),
]


def helm(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["helm", *arguments, CHART], capture_output=True, text=True, check=False)


def render(values: str, **json_values: object) -> list[Any]:
    """The manifests for an argument of `--set`, and for more values, as from a file."""
    options = [f"--set-json={name}={json.dumps(value)}" for name, value in json_values.items()]
    rendered = helm("template", "klamm", "--set", values, *options)
    assert rendered.returncode == 0, rendered.stderr
    return [manifest for manifest in yaml.safe_load_all(rendered.stdout) if manifest]


def specs(kind: str, manifests: list[Any]) -> dict[str, Any]:
    """The `spec` of each manifest of this kind, by name."""
    return {each["metadata"]["name"]: each["spec"] for each in manifests if each["kind"] == kind}


def ids_of(stateful_set: Any) -> range:
    first = stateful_set["ordinals"]["start"]
    return range(first, first + stateful_set["replicas"])


def container_of(stateful_set: Any) -> Any:
    return stateful_set["template"]["spec"]["containers"][0]


def expanded(text: str, variables: dict[str, str]) -> str:
    """What Kubernetes makes of an argument or a variable: $(NAME) is replaced, and $$ is $."""
    return re.sub(
        r"\$\$|\$\((\w+)\)", lambda part: variables.get(part[1], part[0]) if part[1] else "$", text
    )


def settings_of_pod(pod: str, container: Any, tmp_path: Path) -> tuple[ConfigEntry, ...]:
    """Run the container's script, with `env` in place of the image's entry point."""
    variables = {"PATH": os.environ["PATH"]}
    for variable in container["env"]:
        variables[variable["name"]] = expanded(variable.get("value", pod), variables)
    hold = tmp_path / "hold"
    hold.write_text("11 1011")  # Other ids, though they contain those of the pods.
    *shell, script = (expanded(argument, variables) for argument in container["args"])
    script = script.replace("/etc/klamm/hold", str(hold))
    script = script.replace("sh /opt/klamm/share/entrypoint.sh", "env")
    output = subprocess.check_output([*shell, script], env=variables, text=True)
    return from_environment(dict(line.split("=", 1) for line in output.splitlines()))


@pytest.mark.parametrize(
    ("values", "roles"),
    [
        (
            "console=true,image.pullSecrets={a},networkPolicy.enabled=true",
            dict.fromkeys((1, 2, 3), "controller") | dict.fromkeys((101, 102, 103), "broker"),
        ),
        (
            "combined=true,brokers=4,storage.className=fast",
            {1: BOTH, 2: BOTH, 3: BOTH, 4: "broker"},
        ),
        ("controllers=1,brokers=1,resources=null", {1: "controller", 101: "broker"}),
    ],
)
def test_nodes_accept_their_configuration(
    values: str, roles: dict[int, str], tmp_path: Path
) -> None:
    linted = helm("lint", "--strict", "--set", values)
    assert linted.returncode == 0, linted.stdout
    # As from a file, this number is a float in Helm.
    manifests = render(values, settings={"log.retention.ms": 604_800_000, "broker.rack": "$(POD)"})
    found: dict[int, str] = {}
    for name, stateful_set in specs("StatefulSet", manifests).items():
        for node_id in ids_of(stateful_set):
            pod = f"{name}-{node_id}"
            given = settings_of_pod(pod, container_of(stateful_set), tmp_path)
            texts = {each.key: each.text for each in given}
            for role in texts["process.roles"].split(","):
                kind = BrokerConfig if role == "broker" else ControllerConfig
                config = kind.from_sources(given)
                assert config.settings.integer("log.retention.ms") == 604_800_000
                found[config.node_id] = texts["process.roles"]
            assert texts["broker.rack"] == "$(POD)"
            assert f"://{pod}.default.svc:" in texts["advertised.listeners"]
            if "broker" in found[node_id]:
                assert f"LOCAL://localhost:{29_000 + node_id}" in texts["advertised.listeners"]
    assert found == roles


def test_each_setting_has_the_variable_that_the_chart_gives_it() -> None:
    schema = json.loads((CHART / "values.schema.json").read_text())
    for key in schema["properties"]["settings"]["properties"]:
        assert key_of_variable(f"KAFKA_{key.replace('.', '_').upper()}") == key


@pytest.mark.parametrize(
    ("values", "name"),
    [
        ("brokres=4", "brokres"),
        ("controllers=2", "controllers"),
        ("combined=true,brokers=2", "brokers=2"),
        ("storage.size=1GB", "size"),
        ("storage.size=63Mi", "storage.size=63Mi"),
        ("resources.broker.limits.memory=lots", "memory"),
        ("resources.limits.memory=1Gi", "limits"),
        ("hold={4}", "hold must list only the node ids"),
        ("tolerations[0].efect=NoSchedule", "efect"),
        ("networkPolicy.clients[0].podSelector.app=shop", "clients"),
        (r"settings.num\.partitons=6", "num.partitons"),
        (r"settings.num\.partitions=0", "num.partitions"),
        (r"settings.log\.cleanup\.policy=shred", "log.cleanup.policy"),
        (r"settings.default\.replication\.factor=4", "default.replication.factor"),
        (r"settings.min\.insync\.replicas=4", "min.insync.replicas=4"),
        (r"brokers=1,settings.transaction\.state\.log\.min\.isr=2", "min.isr=2"),
        (r"settings.max\.connections=0", "max.connections=0"),
        (r"settings.broker\.rack=${env:ZONE}", "settings.broker.rack"),
        ("settings.listeners=PLAINTEXT://:1", "settings.listeners"),
    ],
)
def test_a_wrong_value_is_refused_by_name(values: str, name: str) -> None:
    refused = helm("template", "--set", values)
    assert refused.returncode != 0
    assert name in refused.stderr


def test_settings_for_security_are_refused_by_name() -> None:
    """A broker with an authorizer would become ready, and refuse its followers and clients."""
    one_of_each_family = {re.sub(r"^(ssl|sasl)\..*", r"\1", key): key for key in SECURITY_KEYS}
    for key in one_of_each_family.values():
        # The key itself is the reason, whatever the schema thinks of its value.
        setting = f"--set-json=settings={json.dumps({key: 'any'})}"
        refused = helm("template", "--skip-schema-validation", setting)
        assert f"settings.{key} cannot be set: the chart has no TLS" in refused.stderr


@pytest.mark.parametrize("layout", LAYOUTS)
def test_volumes_are_kept_unless_a_value_says_otherwise(layout: str) -> None:
    for values, when_deleted in ((layout, "Retain"), (f"{layout},storage.keep=false", "Delete")):
        for stateful_set in specs("StatefulSet", render(values)).values():
            policy = stateful_set["persistentVolumeClaimRetentionPolicy"]
            assert policy == {"whenDeleted": when_deleted, "whenScaled": "Retain"}


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("controllers", [1, 5])
def test_other_controllers_change_what_kubernetes_refuses_to_change(
    layout: str, controllers: int
) -> None:
    before = render(f"{layout},brokers=5")
    after = render(f"{layout},brokers=5,controllers={controllers}")
    for name, old in specs("StatefulSet", before).items():
        new = specs("StatefulSet", after)[name]
        assert new["volumeClaimTemplates"] != old["volumeClaimTemplates"]
        assert name == "klamm-controller" or ids_of(new) == ids_of(old)
    # Services are applied all the same, and must go on serving the pods that remain.
    for name, old in specs("Service", before).items():
        ports = specs("Service", after).get(name, old)["ports"]
        assert [port for port in old["ports"] if port not in ports and port["port"] < 9464] == []


@pytest.mark.parametrize("layout", LAYOUTS)
def test_more_brokers_and_held_nodes_restart_no_pod(layout: str) -> None:
    after = specs("StatefulSet", render(f"{layout},brokers=7,hold={{1}},storage.keep=false"))
    for name, old in specs("StatefulSet", render(layout)).items():
        assert after[name]["template"] == old["template"]
        assert after[name]["volumeClaimTemplates"] == old["volumeClaimTemplates"]


def test_settings_change_nothing_that_old_pods_read() -> None:
    before = render("brokers=3")
    after = render("localPortBase=30000", settings={"num.partitions": 6})
    assert {manifest["kind"] for manifest in after if manifest not in before} == {"StatefulSet"}


@pytest.mark.parametrize(
    ("values", "segment_bytes"),
    [
        ("storage.size=1Gi", 64 * MIB),
        ("storage.size=0.5Gi", 32 * MIB),
        ("storage.size=800M", 50_000_000),
        ("storage.size=2Ti", 1024 * MIB),
        (r"settings.log\.segment\.bytes=2000000", 2_000_000),
    ],
)
def test_the_size_of_segments_follows_that_of_the_volume(values: str, segment_bytes: int) -> None:
    container = container_of(specs("StatefulSet", render(values))["klamm-broker"])
    variables = {variable["name"]: variable.get("value") for variable in container["env"]}
    assert variables[variable_of_key("log.segment.bytes")] == str(segment_bytes)
    assert variable_of_key("log.retention.bytes") not in variables


def test_all_pods_are_placed_and_annotated() -> None:
    placement = {
        "nodeSelector": {"pool": "tests"},
        "tolerations": [{"key": "spot", "operator": "Exists"}],
        "priorityClassName": "low",
    }
    manifests = render("console=true", podAnnotations={"team": "7"}, **placement)
    pods = [each["spec"]["template"] for each in manifests if "template" in each.get("spec", {})]
    pods += [manifest for manifest in manifests if manifest["kind"] == "Pod"]
    assert len(pods) == 4
    for pod in pods:
        assert {field: pod["spec"][field] for field in placement} == placement
        assert pod["metadata"]["annotations"]["team"] == "7"


def test_the_network_policy_admits_only_those_that_are_listed() -> None:
    assert specs("NetworkPolicy", render("networkPolicy.enabled=false")) == {}
    assert specs("NetworkPolicy", render("brokers=3"))["klamm"]["ingress"][1:] == [
        {"from": [{"podSelector": {}}], "ports": [{"port": 9092}]},
        {"from": [{"namespaceSelector": {}}], "ports": [{"port": 9464}, {"port": 9465}]},
    ]
    shop = [{"podSelector": {"matchLabels": {"app": "shop"}}}]
    values = {"enabled": True, "clients": [], "admins": shop, "monitoring": []}
    manifests = render("brokers=3", networkPolicy=values)
    policy = specs("NetworkPolicy", manifests)["klamm"]
    assert policy["ingress"] == [
        {"from": [{"podSelector": policy["podSelector"]}]},
        {"from": shop, "ports": [{"port": 9093}, {"port": 9099}]},
    ]
    for stateful_set in specs("StatefulSet", manifests).values():
        labels = stateful_set["template"]["metadata"]["labels"]
        assert policy["podSelector"]["matchLabels"].items() <= labels.items()


def test_each_role_has_a_port_for_its_metrics() -> None:
    manifests = render("combined=true,brokers=4")
    both = {"metrics": 9464, "metrics-ctrl": 9465}
    container = container_of(specs("StatefulSet", manifests)["klamm-node"])
    assert {port["name"]: port["containerPort"] for port in container["ports"]} == both
    for name, expected in (("klamm-node-3", both), ("klamm-node-4", {"metrics": 9464})):
        ports = specs("Service", manifests)[name]["ports"]
        assert {port["name"]: port["port"] for port in ports if port["name"] in both} == expected


def test_the_requests_follow_the_page_on_sizing() -> None:
    page = (ROOT / "docs" / "how-to" / "size-a-cluster.md").read_text()

    def row(name: str) -> list[float]:
        (cells,) = re.findall(rf"^\| {re.escape(name)}[^|]*\|(.*)\|$", page, re.MULTILINE)
        return [float(cell.replace(",", "")) for cell in cells.split("|")]

    measured = row(CHART_LOAD)
    broker = measured[:2]
    controller = measured[3:5]
    needs = {"broker": [broker], "controller": [controller], "node": [broker, controller]}
    for layout in LAYOUTS:
        for name, stateful_set in specs("StatefulSet", render(layout)).items():
            kind = name.removeprefix("klamm-")
            cores, mib = row(f"`resources.{kind}`")
            requests = container_of(stateful_set)["resources"]["requests"]
            assert requests == {"cpu": f"{cores * 1_000:.0f}m", "memory": f"{mib:.0f}Mi"}
            assert cores >= sum(role_cores for role_cores, _ in needs[kind])
            # The rule of "Leave room".
            assert mib >= 1.5 * (30 + sum(role_mib for _, role_mib in needs[kind]))
