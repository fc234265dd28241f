"""Scenarios for the life of a release. Each change takes one command."""

import json
import time

import yaml

import machine
from catalog import GITOPS, HELM_3, HELM_4, runs
from load import Load
from machine import CHART
from release import Release, ensure_in, is_ready, until
from runner import DEPLOY, ensure

#: Seconds, as the chart sets it.
DNS_CACHE_TIME = 32
#: The suite `helm` checks these objects against their schemas.
CUSTOM_KINDS = {"cert-manager.io": ("Certificate", "Issuer"), "monitoring.coreos.com": ("ServiceMonitor", "PodMonitor", "PrometheusRule")}


def partitions(kube: Release, topic: str) -> list[dict]:
    return json.loads(kube.quipu("topic", "describe", topic, "--output=json"))["partitions"]


def ensure_spread(kube: Release, count: int, unreplicated: str = "") -> None:
    """Checks that every shard with data has three replicas, or one if it has the topic `unreplicated`, and that all nodes have replicas."""
    cluster = kube.settled(count)
    shards = [it for it in cluster["shards"] if it["shard"] != 0]
    single = {it["shard"] for it in partitions(kube, unreplicated)} if unreplicated else set()
    ensure(all(it["is_empty"] or len(it["replicas"]) == (1 if it["shard"] in single else 3) for it in shards), f"{shards}")
    ensure({node for it in shards for node in it["replicas"]} == {it["node_id"] for it in cluster["nodes"]}, f"{shards}")


def three_after_scaling(kube: Release) -> None:
    """Three pods of a cluster that was formed with other values, and has removed a node."""
    kube.install("replicas=1")
    for count in 4, 3:
        kube.upgrade(f"replicas={count}")
        kube.settled(count)


def publish_only_to(kube: Release, ordinal: int, topic: str) -> None:
    """Creates a topic, with the event `120` in a partition whose only replica is in this pod."""
    kube.quipu("topic", "create", topic, "--replication=1", "--partitions=1")
    node = kube.nodes()[ordinal]
    kube.quipu("shard", "move", partitions(kube, topic)[0]["shard"], "--to", node)
    replicas = partitions(kube, topic)[0]["replicas"]
    ensure(replicas == [node], f"{topic} is on the nodes {replicas} instead of {node}")
    kube.quipu("pub", topic, "120")


def ensure_setting(kube: Release, value: str) -> None:
    """Checks `storage.min-free` in all pods."""
    for ordinal in kube.pods():
        lines = [it for it in kube.exec(ordinal, "config", "show").splitlines() if "min-free" in it]
        ensure(any(value in it for it in lines), f"pod {ordinal} has {lines} instead of {value}")


@runs(minutes=1)
def scenario_dry_run(kube: Release) -> None:
    """the API server accepts the objects and hooks of every set of values in deploy/helm/tests/cases"""
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}
    machine.apply(*({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": f"{kind.lower()}s.{group}"},
        "spec": {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": f"{kind.lower()}s"}, "versions": [version]},
    } for group, kinds in CUSTOM_KINDS.items() for kind in kinds))
    kube.prepare()
    kube.kubectl("wait", "crd", "--all", "--for=condition=Established")
    # Admission rejects a pod whose priority class or service account does not exist.
    machine.apply({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "high"}, "value": 1})
    cases = sorted((DEPLOY / "helm/tests/cases").glob("*.yaml"))
    ensure(cases, "there are no cases")
    for case in cases:
        # Helm's own `--dry-run=server` does not submit the objects for validation.
        rendered = kube.helm("template", case.stem, CHART, "--values", case, "--dry-run=server")
        for account in (it for it in yaml.safe_load_all(rendered) if it and it["kind"] == "ServiceAccount"):
            machine.apply(account)
        kube.kubectl("apply", "--server-side", "--dry-run=server", "--validate=strict", "--filename=-", input=rendered)


@runs(HELM_3, HELM_4, minutes=1)
def scenario_install(kube: Release) -> None:
    """three pods form one cluster that requires a login, and `helm test` passes"""
    kube.three()
    ensure(set(kube.containers("restartCount").values()) == {0}, "a pod crashed")
    with Load(kube, running=3):
        kube.helm("test", "quipu", "--logs")
    error = kube.quipu("topic", "list", env={"QUIPU_TLS_CA": kube.certs / "ca.crt"}, fails=True)
    ensure("QP4001" in error, error)


@runs(HELM_3, HELM_4, GITOPS, minutes=3)
def scenario_setting(kube: Release) -> None:
    """a changed setting reaches all pods, one at a time"""
    kube.three()
    with Load(kube, running=2):
        # A younger pod takes over no leadership, and that wait would count as part of the update.
        time.sleep(DNS_CACHE_TIME)
        before = set(kube.containers().values())
        begun = time.monotonic()
        kube.upgrade("config.storage.min-free=101MiB")
        until("three new containers", lambda: len(set(kube.containers().values()) - before - {None}) == 3)
        until("the last pod", lambda: all(map(is_ready, kube.pods().values())))
        print(f"    the rolling update took {time.monotonic() - begun:.0f} s")
        kube.settled(3)
    ensure_setting(kube, "101MiB")


@runs(HELM_4, GITOPS, minutes=3)
def scenario_bad_setting(kube: Release) -> None:
    """a setting that a node would reject fails the upgrade, and does not reach a pod that restarts later"""
    kube.three()
    before = kube.containers()
    with Load(kube, running=2):
        for value, expected in {
            "config.raft.election-min=5s": "raft.election-max",
            "tls.nodeSecret=typo": "no Secret typo",
            "http.oidcSecret=quipu-tls,config.http.url=https://a,config.console.oidc-issuer=https://b,config.console.oidc-client-id=c": "the key client-secret",
            "config.cluster.name=other": "cannot change",
            "nameOverride=other,fullnameOverride=quipu": "cannot change",
            "fullnameOverride=other": "cannot change",
            "serviceAccount.create=false,serviceAccount.name=typo": "no ServiceAccount typo",
            "replicas=1,scaling.lowerReplication=true,resources.requests.memory=9Gi": "memory limit",
            "stopped=true,maintenance.volumes={9}": "no volume claim",
        }.items():
            error = kube.upgrade(value, fails=True)
            ensure(expected in error, error)
        ensure(kube.containers() == before, "a pod was restarted")
        kube.delete("pod/quipu-1")
        kube.settled(3)


@runs(HELM_4, GITOPS, minutes=5)
def scenario_scale(kube: Release) -> None:
    """1, 3, 5, 3, 5 and 3 pods: the replicas follow, also an only one in pod 5; no other pod restarts, and no node ID is used twice"""
    kube.install("replicas=1")
    kube.settled(1)
    removed = set()
    unreplicated = ""
    with Load(kube, running=1) as load:
        for count in 3, 5, 3, 5, 3:
            containers, nodes = kube.containers(), set(kube.nodes().values())
            kube.upgrade(f"replicas={count}")
            ensure_spread(kube, count, unreplicated)
            ensure(all(containers.get(ordinal, it) == it for ordinal, it in kube.containers().items()), f"scaling to {count} restarted a pod")
            members = set(kube.nodes().values())
            ensure(not members & removed, f"nodes {members & removed} returned after their removal")
            removed |= nodes - members
            load.goes_on()

            if unreplicated:
                found = kube.quipu("sub", unreplicated, "--from=start", "--until=end", "--output=raw")
                ensure(found == "120\n", f"with {count} pods, the topic with one replica has {found!r}")
            elif count == 5:
                unreplicated = "drafts"
                publish_only_to(kube, 5, unreplicated)


@runs(HELM_4, GITOPS, minutes=3)
def scenario_pod_down(kube: Release) -> None:
    """while a pod is down, an eviction and an upgrade are refused, and a rollout that has started waits"""
    kube.three()
    with Load(kube, running=2) as load:
        with kube.held_down(1):
            until("the budget", lambda: kube.get("pdb/quipu")["status"]["currentHealthy"] == 2)
            eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "quipu-2"}})
            path = f"/api/v1/namespaces/{kube.namespace}/pods/quipu-2/eviction"
            ensure_in("disruption budget", kube.kubectl("create", "--raw", path, "--filename=-", input=eviction, fails=True))

            error = kube.upgrade("config.storage.min-free=102MiB", fails=True)
            ensure("QP1706" in error, error)
            # Without the hook, this is a rollout during which the pod fails.
            kube.upgrade("config.storage.min-free=102MiB", "--no-hooks")
            until("Kubernetes to stop pod 3", lambda: "deletionTimestamp" in kube.get("pod/quipu-3")["metadata"])
            # Several times as long as a pod takes to stop.
            for _ in range(7):
                load.goes_on()
        kube.settled(3)
    ensure_setting(kube, "102MiB")


@runs(minutes=3)
def scenario_lost_volume(kube: Release) -> None:
    """the first pod returns with an empty volume, and replaces its node without a command"""
    three_after_scaling(kube)
    before = kube.nodes()
    with Load(kube, running=2):
        kube.delete("pvc/data-quipu-1", "pod/quipu-1", "--now")
        ensure_spread(kube, 3)
    ensure(kube.nodes()[1] not in before.values(), f"the nodes were {before} and are {kube.nodes()}")


def scenario_all_pods_deleted(kube: Release) -> None:
    """pods that are deleted together stop one at a time"""
    kube.three()
    with Load(kube, running=2):
        kube.delete("pod/quipu-1", "pod/quipu-2", "pod/quipu-3")
        kube.settled(3)


@runs(minutes=3)
def scenario_reinstall(kube: Release) -> None:
    """after `helm uninstall`, an installation with the first values has the same nodes and events"""
    three_after_scaling(kube)
    before = kube.nodes()
    with Load(kube, running=0):
        kube.uninstall()
        kube.reinstall()
        kube.settled(3)
    ensure(kube.nodes() == before, f"the nodes were {before} and are {kube.nodes()}")


def scenario_new_image(kube: Release) -> None:
    """a new image reaches all pods, one at a time"""
    kube.three()
    before = set(kube.containers("imageID").values())
    with Load(kube, running=2):
        kube.upgrade("image.tag=next")
        kube.settled(3)
    ensure(before.isdisjoint(kube.containers("imageID").values()), "a pod has the previous image")


@runs(HELM_3, HELM_4, GITOPS, minutes=3)
def scenario_rollback(kube: Release) -> None:
    """a rollback from five pods to three decommissions two nodes first"""
    kube.three()
    with Load(kube, running=3):
        revision = kube.revision()
        kube.upgrade("replicas=5")
        ensure_spread(kube, 5)
        kube.rollback(revision)
        ensure_spread(kube, 3)


@runs(HELM_4, GITOPS, minutes=3)
def scenario_kubectl_scale(kube: Release) -> None:
    """`kubectl scale` adds nodes, and refuses to remove them with a command that works"""
    kube.three()
    with Load(kube, running=3):
        kube.kubectl("scale", "statefulset/quipu", "--replicas=5")
        kube.settled(5)
        kube.quipu("cluster", "rebalance", "--yes")
        ensure_spread(kube, 5)
        error = kube.kubectl("scale", "statefulset/quipu", "--replicas=3", fails=True)
        ensure("helm upgrade" in error and "--force-conflicts" in error, error)
        kube.upgrade("replicas=3", *(["--force-conflicts"] if kube.tool == HELM_4 else []))
        ensure_spread(kube, 3)
