"""The Helm chart in the cluster that kubectl reaches: `make test-kubernetes`.

Each test has a namespace of its own, which enforces the "restricted" Pod Security Standard. For
each disruption it prints the longest wait for an acknowledgement: the times in
docs/how-to/run-on-kubernetes.md. No partition was without a leader for longer than that.
"""

import json
import os
import re
import secrets
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.baseline.source import BASELINE
from tests.container_logs import following_logs
from tests.deadline import PROCESSES_S, until
from tests.process import doc_pages
from tests.process.doc_pages import check_page
from tests.process.full_disk_scenario import CLIENT_SOURCE, DISK_MIB, fill_and_free
from tests.process.workload import Report

CHART = str(doc_pages.ROOT / "deploy" / "helm" / "klamm")
WAIT_S_MAX = 2.0
NODES = "--selector=app.kubernetes.io/component in (controller,broker,node)"
CLIENT = "deployment/klamm-console"
"""A pod with Klamm's image that no disruption touches."""
LAYOUTS = {
    "combined=false": ("klamm-broker-104", "101,102,103,104"),
    "combined=true": ("klamm-node-4", "1,2,3,4"),
}
"""The pod of a fourth broker, and the ids of all four."""
PLACED = (
    r"nodeSelector.kubernetes\.io/os=linux,tolerations[0].key=spot,tolerations[0].operator=Exists,"
    "podAnnotations.team=shop"
)
RECORDS = 100
CONTAINER_ID = r'jsonpath={.metadata.name} {.status.containerStatuses[0].containerID}{"\n"}'
WORKLOAD_FILES = ("tests/kubernetes/workload.py", "tests/process/workload.py", "tests/deadline.py")
"""The workload and the modules that it imports, none of which are in the image."""

pytestmark = pytest.mark.timeout(1_800)


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=PROCESSES_S, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}\n{done.stdout}{done.stderr}")
    return done.stdout


kubectl = partial(run, "kubectl")
helm = partial(run, "helm")
in_client = partial(kubectl, "exec", CLIENT, "--")
upgrade = partial(helm, "upgrade", "klamm", CHART, "--reuse-values", "--set")


@pytest.fixture(autouse=True)
def namespace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """A new namespace, which is the default in a copy of the kubeconfig. The logs of its pods are
    kept in `tmp_path`."""

    def describe_pods() -> None:
        """A pod that never started has no log, but its events say why."""
        (tmp_path / "pods.log").write_text(kubectl("describe", "pods"))

    name = f"klamm-test-{secrets.token_hex(3)}"
    config = tmp_path / "kubeconfig"
    with ExitStack() as cleanup:
        config.write_text(kubectl("config", "view", "--minify", "--flatten"))
        cleanup.callback(config.unlink)
        monkeypatch.setenv("KUBECONFIG", str(config))
        kubectl("create", "namespace", name)
        cleanup.callback(kubectl, "delete", "namespace", name)
        kubectl("label", "namespace", name, "pod-security.kubernetes.io/enforce=restricted")
        kubectl("config", "set-context", "--current", "--namespace", name)
        cleanup.callback(describe_pods)
        watch = ("kubectl", "get", "pods", "--watch", "-o", CONTAINER_ID)
        with following_logs(watch, ("kubectl", "logs", "--follow"), tmp_path):
            yield


def image() -> str:
    """The argument of `--set` for the variable IMAGE."""
    repository, _, tag = os.environ["IMAGE"].rpartition(":")
    return f"image.repository={repository},image.tag={tag}"


def pods() -> dict[str, str]:
    """The nodes' pods, each with the id of its container if that is ready, or else empty."""
    found = {}
    for pod in json.loads(kubectl("get", "pods", NODES, "-o", "json"))["items"]:
        status = pod["status"].get("containerStatuses", [{}])[0]
        is_ready = status.get("ready") and "deletionTimestamp" not in pod["metadata"]
        found[pod["metadata"]["name"]] = status["containerID"] if is_ready else ""
    return found


def wait_until_ready(layout: str) -> None:
    """Wait for the pods of the default numbers of nodes, and for no others."""
    count = 3 if layout == "combined=true" else 6
    until(lambda: list(map(bool, pods().values())) == count * [True], "ready nodes", every_s=1)


def volumes() -> set[str]:
    """The uids of the claims that are not being deleted."""
    claims = json.loads(kubectl("get", "pvc", "-o", "json"))["items"]
    found = (claim["metadata"] for claim in claims)
    return {metadata["uid"] for metadata in found if "deletionTimestamp" not in metadata}


def restart(names: list[str], action: Callable[[], object]) -> None:
    """Do something, and wait until each of these pods is ready with another container."""
    before = pods()

    def is_done() -> bool:
        now = pods()
        return all(now.get(name, "") not in ("", before.get(name)) for name in names)

    action()
    until(is_done, f"{names} to be ready again", every_s=1)


def delete_pod(name: str) -> None:
    kubectl("delete", "pod", name, "--wait=false")


def delete_volume(name: str) -> None:
    kubectl("delete", f"pvc/data-{name}", f"pod/{name}")


def kill(name: str) -> None:
    # The signal may end kubectl's session, too.
    subprocess.run(["kubectl", "exec", name, "--", "sh", "-c", "kill -KILL -1"], check=False)


@contextmanager
def producing() -> Iterator[Callable[[], Any]]:
    """Run workload.py, and give a function that gets its next report. At the end, check that every
    record was acknowledged, and is in the log exactly once and in order."""
    # The pod's root file system is read-only.
    in_pod = ("kubectl", "exec", "-i", CLIENT, "--", "env", "--chdir=/dev/shm")
    archive = subprocess.check_output(["tar", "-c", *WORKLOAD_FILES], cwd=doc_pages.ROOT)
    subprocess.run([*in_pod, "tar", "-x"], input=archive, timeout=PROCESSES_S, check=True)
    command = [*in_pod, "python", "-m", "tests.kubernetes.workload", "klamm:9092"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as workload:

        def report() -> Any:
            assert workload.stdin is not None
            assert workload.stdout is not None
            os.write(workload.stdin.fileno(), b"\n")
            return json.loads(workload.stdout.readline())

        try:
            report()  # Connecting is no part of a disruption.
            yield report
            end = Report(**json.loads(workload.communicate(timeout=PROCESSES_S)[0]))
        finally:
            workload.kill()  # After a failure, it might wait for a broken cluster.
    print(f"{end.acknowledged} records were acknowledged")
    assert end == Report(acknowledged=end.acknowledged, read=end.acknowledged)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_writes_go_on_while_one_pod_at_a_time_is_replaced(layout: str) -> None:
    values = f"{layout},console=true,{PLACED}"
    helm("install", "klamm", CHART, "--wait", "--set", values, "--set-string", image())
    helm("test", "klamm")
    in_client("klamm", "topics", "create", "orders", "--partitions", "6")
    cluster_id = partial(in_client, "kafka-cluster", "cluster-id", "--bootstrap-server=klamm:9092")
    first_id = cluster_id()
    names = list(pods())
    added, brokers = LAYOUTS[layout]
    waits_s: dict[str, float] = {}

    with producing() as report:

        def check(what: str) -> None:
            """Ready means in sync, so this does not wait for the ISRs."""
            seen = report()
            print(f"{layout}, {what}: {seen['longest_wait_s']:.2f} s")
            if seen["longest_wait_s"] > WAIT_S_MAX:
                print(seen, in_client("klamm", "events", "--since", "6m"), sep="\n")
            assert (seen["errors"], seen["in_sync"]) == ([], 3), what
            waits_s[what] = seen["longest_wait_s"]

        restart(names, partial(upgrade, r"settings.num\.partitions=2"))
        check("helm upgrade")
        restart(names, partial(kubectl, "rollout", "restart", "statefulset"))
        check("kubectl rollout restart")
        for disrupt in (delete_pod, delete_volume, kill):
            for name in names:
                restart([name], partial(disrupt, name))
                check(f"{disrupt.__name__} {name}")

        before = pods()
        restart([added], partial(upgrade, "brokers=4"))
        in_client("klamm", "reassign", "--to", brokers)
        in_client("klamm", "reassign", "--away-from", brokers.split(",")[-1])
        upgrade("brokers=3")
        until(lambda: added not in pods(), "the broker to be gone", every_s=1)
        check("a broker is added, drained and removed")
        assert pods() == before

    assert cluster_id() == first_id
    first_broker = brokers.split(",")[0]
    describe = ("--describe", "--all", "--broker", first_broker, "--bootstrap-server=klamm:9092")
    assert " num.partitions=2 " in in_client("kafka-configs", *describe)
    assert {what: wait_s for what, wait_s in waits_s.items() if wait_s > WAIT_S_MAX} == {}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_upgrades_and_installs_that_cannot_work_do_no_harm(layout: str) -> None:
    other_layout = next(other for other in LAYOUTS if other != layout)
    install = partial(helm, "install", "klamm", CHART, "--wait", "--set-string", image(), "--set")
    install(layout)
    before = pods()
    for values, name in (
        ("controllers=1", "controllers"),
        (other_layout, "combined"),
        ("storage.size=2Gi", "storage.size"),
        (r"settings.min\.insync\.replicas=1", "settings.min.insync.replicas"),
    ):
        with pytest.raises(RuntimeError, match=f"{name} cannot be changed"):
            upgrade(values)
    assert pods() == before

    # Only a broker can tell that this is no list of addresses. The rollout stops at the first one.
    *old_brokers, failing = sorted(name for name in before if "controller" not in name)
    upgrade(r"settings.max\.connections\.per\.ip\.overrides=nonsense")
    reason = "jsonpath={.status.containerStatuses[0].lastState.terminated.message}"
    until(
        lambda: "nonsense" in kubectl("get", "pod", failing, "--ignore-not-found", "-o", reason),
        "the first broker to fail",
        every_s=1,
    )
    restart(old_brokers[:1], partial(kill, old_brokers[0]))
    helm("rollback", "klamm", "--wait")
    wait_until_ready(layout)

    kept = volumes()
    helm("uninstall", "klamm", "--wait")
    until(lambda: not pods(), "the pods to be gone", every_s=1)
    for values, name in ((f"{layout},controllers=1", "controllers"), (other_layout, "combined")):
        with pytest.raises(RuntimeError, match=f"{name} cannot be changed"):
            install(values)
    install(f"{layout},storage.keep=false")
    assert volumes() == kept
    helm("uninstall", "klamm", "--wait")
    until(lambda: not volumes(), "the volumes to be deleted", every_s=1)


def test_an_upgrade_takes_down_no_second_controller() -> None:
    layout = "combined=false"
    first = "klamm-controller-1"
    helm("install", "klamm", CHART, "--wait", "--set-string", image())
    upgrade("hold={1}")
    delete_pod(first)
    until(lambda: not pods().get(first), "the first controller to be down", every_s=1)
    before = pods()
    changed = r"settings.num\.partitions=2"
    refusal = rf"would restart klamm-controller-2 while {first} is not ready.* forceRevision=3"
    with pytest.raises(RuntimeError, match=refusal):
        upgrade(changed)
    assert {**pods(), first: ""} == {**before, first: ""}
    restart(list(before), partial(upgrade, f"{changed},forceRevision=3", "--set-json=hold=[]"))

    # The rollout stops at the last broker, so correcting the setting restarts no other one first.
    key = r"settings.max\.connections\.per\.ip\.overrides"
    upgrade(f"{key}=nonsense")
    reason = "jsonpath={.items[*].status.containerStatuses[0].lastState.terminated.message}"
    until(lambda: "nonsense" in kubectl("get", "pods", "-o", reason), "a failure", every_s=1)
    kubectl("rollout", "status", "statefulset/klamm-controller")
    restart(list(before), partial(upgrade, f"{key}=127.0.0.9:5"))
    wait_until_ready(layout)


def test_the_values_of_the_released_chart_can_be_reused(tmp_path: Path) -> None:
    archive = ("git", "archive", BASELINE, "deploy/helm/klamm")
    files = subprocess.check_output(archive, cwd=doc_pages.ROOT)
    subprocess.run(["tar", "-x"], input=files, cwd=tmp_path, check=True)
    released = str(tmp_path / "deploy/helm/klamm")
    helm("install", "klamm", released, "--wait", "--set", "combined=true", "--set-string", image())
    notes = helm("upgrade", "klamm", CHART, "--reuse-values")
    assert "--set networkPolicy.enabled=true" in notes
    kubectl("rollout", "status", "statefulset")
    before = pods()
    upgrade("networkPolicy.enabled=true")
    ports = kubectl("get", "networkpolicy", "klamm", "-o", "jsonpath={..ports[*].port}")
    assert ports.split() == ["9092", "9464", "9465"]
    helm("test", "klamm")
    assert pods() == before


@pytest.mark.parametrize("layout", LAYOUTS)
def test_without_helm_no_value_costs_a_volume(layout: str, tmp_path: Path) -> None:
    """As Argo CD applies the chart: rendered without the cluster, and with pruning."""

    def apply(values: str) -> None:
        options = ("--no-hooks", "--namespace", name, "--set", values, "--set-string", image())
        file = tmp_path / "manifests"
        file.write_text(helm("template", "klamm", CHART, *options))
        kubectl("apply", "-f", str(file), "--prune", "--selector=app.kubernetes.io/instance=klamm")

    def in_node(script: str) -> str:
        return kubectl("exec", min(pods()), "--", "sh", "-ec", script)

    name = kubectl("config", "view", "--minify", "-o", "jsonpath={..namespace}")
    other_layout = next(other for other in LAYOUTS if other != layout)
    apply(layout)
    wait_until_ready(layout)
    in_node("klamm topics create orders")
    before = pods()
    kept = volumes()
    for values in ("controllers=1", "controllers=5,brokers=5"):
        with pytest.raises(RuntimeError, match=r"updates to statefulset spec .* are forbidden"):
            apply(f"{layout},{values}")
        in_node(f"seq {RECORDS // 2} | klamm produce orders --bootstrap-server klamm:9092")
        assert pods() == before

    apply(other_layout)
    until(lambda: before.keys().isdisjoint(pods()), "the former pods to be gone", every_s=1)
    apply(layout)
    wait_until_ready(layout)
    assert kept <= volumes()
    consume = f"klamm consume orders --from-beginning --max-messages {RECORDS} --timeout 60"
    assert len(in_node(f"{consume} --bootstrap-server klamm:9092").split()) == RECORDS


def test_full_volumes_of_combined_nodes_can_be_freed(tmp_path: Path) -> None:
    """The claims are replaced by volumes in memory, because many storage classes do not enforce a
    size. These outlast a container, but not its pod."""
    values = ("--set", "combined=true,console=true", "--set-string", image())
    file = tmp_path / "manifests"
    file.write_text(helm("template", "klamm", CHART, "--no-hooks", *values))
    manifests = json.loads(kubectl("apply", "--dry-run=client", "-o", "json", "-f", str(file)))
    small = {"name": "data", "emptyDir": {"medium": "Memory", "sizeLimit": f"{DISK_MIB}Mi"}}
    for manifest in manifests["items"]:
        if manifest["kind"] == "StatefulSet":
            del manifest["spec"]["volumeClaimTemplates"]
            manifest["spec"]["template"]["spec"]["volumes"].append(small)
    file.write_text(json.dumps(manifests))
    kubectl("apply", "-f", str(file))
    wait_until_ready("combined=true")
    kubectl("rollout", "status", CLIENT)

    def restart_each() -> None:
        for name in pods():
            restart([name], partial(kill, name))
        assert all(pods().values()), "a full disk must leave the Service its endpoints"

    fill_and_free(partial(in_client, "python", "-c", CLIENT_SOURCE, "klamm:9092"), restart_each)


def with_combined_names(page: str) -> str:
    """The page with the pods, ids and ports that it gives for `combined=true`."""
    page = re.sub(r"klamm-(controller-|broker-10)(?=\d)", "klamm-node-", page)
    page = re.sub(r"\b2910(?=\d\b)", "2900", page)
    return re.sub(r"\b10(?=[1-4]\b)", "", page)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_page_works_as_written(layout: str, tmp_path: Path) -> None:
    # The trap ends the page's port-forwards, which are in its process group.
    before = f"""trap 'trap "" TERM; kill 0' EXIT
    helm() {{
      if [ $1 = install ]; then set -- "$@" --set {layout} --set-string {image()}; fi
      command helm "$@"
    }}
    """
    page = (doc_pages.ROOT / "docs" / "how-to" / "run-on-kubernetes.md").read_text()
    if layout == "combined=true":
        page = with_combined_names(page)
    check_page(page, tmp_path, ("setsid", "--wait"), before)
