"""Scenarios for the init container of the nodes: the permit to form a cluster, and racks."""

import re
import shlex

from catalog import GITOPS, HELM_4, runs
from load import Load
from machine import run
from release import Release, ensure_in, is_ready, until
from runner import ensure


def recorded_id(kube: Release) -> str:
    """The ID on record, which must be that of the running cluster."""
    recorded = kube.get("configmap/quipu-cluster-id")["data"]["id"]
    running = kube.cluster()["cluster_id"]
    ensure(recorded == running, f"{recorded} is on record for the cluster {running}")
    return recorded


def ensure_waiting(kube: Release, count: int) -> list[str]:
    """Waits until all pods advise to start anew, and returns their command."""
    for ordinal in range(1, count + 1):
        until(f"pod {ordinal} to wait", lambda: "to start anew" in kube.logs(f"quipu-{ordinal}", container="quipu"))
    advice = until("the advice", lambda: re.search(r"run `(kubectl [^`]*)`", kube.exec(count, "cluster", "health", fails=True)))
    ensure(not any(is_ready(it) for it in kube.pods().values()), "an empty pod is ready")
    ensure(not any(kube.containers("restartCount").values()), "a waiting pod was restarted")
    ensure_in("EmptyVolume", kube.kubectl("describe", "pod/quipu-1"))
    ensure_in("restoring=true", advice[1])
    return shlex.split(advice[1], comments=True)


@runs(HELM_4, minutes=5)
def scenario_total_loss(kube: Release) -> None:
    """after an installation without hooks and the loss of all volumes, the pods wait until their advice is followed"""
    kube.install("--no-hooks")
    kube.settled(3)
    first = recorded_id(kube)
    kube.delete(*(f"{kind}quipu-{it}" for kind in ("pvc/data-", "pod/") for it in (1, 2, 3)), "--now")
    start_anew = ensure_waiting(kube, 3)
    ensure_in("to start anew", kube.upgrade(fails=True))

    run(*start_anew)
    kube.settled(3)
    ensure(recorded_id(kube) != first, "the new cluster has the old ID")
    with Load(kube, running=3):
        kube.upgrade()


@runs(GITOPS, minutes=3)
def scenario_reinstall_without_claim(kube: Release) -> None:
    """a single pod recreates a deleted record, and after a reinstallation without its claim it waits"""
    kube.install("replicas=1")
    kube.settled(1)
    first = recorded_id(kube)
    kube.kubectl("delete", "configmap,pod", "--selector=quipu/cluster=quipu", "--wait=false")
    kube.settled(1)
    ensure(recorded_id(kube) == first, "a pod with data formed another cluster")

    kube.uninstall()
    kube.kubectl("delete", "pvc/data-quipu-1")
    kube.reinstall("replicas=1", interrupt=lambda: kube.containers().get(1))
    run(*ensure_waiting(kube, 1))
    kube.upgrade()
    kube.settled(1)
    ensure(recorded_id(kube) != first, "the new cluster has the old ID")


@runs(HELM_4, minutes=3)
def scenario_racks(kube: Release) -> None:
    """nodes get the zone of their machine, follow a new label, and keep their rack without the API"""

    def ensure_racks(*expected: str) -> None:
        kube.settled(3)
        found = [it["rack"] for it in kube.cluster()["nodes"]]
        ensure(found == list(expected), f"the racks are {found}")

    kube.prepare()
    # Other scenarios share the machine, and must not see the label.
    zone = f"example.com/{kube.namespace}"
    try:
        run("kubectl", "label", "nodes", "--all", "--overwrite", f"{zone}=a")
        kube.reinstall(f"rack.nodeLabel={zone}")
        ensure_racks("a", "a", "a")
        with Load(kube, running=2):
            run("kubectl", "label", "nodes", "--all", "--overwrite", f"{zone}=b")
            kube.delete("pod/quipu-2")
            ensure_racks("a", "b", "a")

            kube.kubectl("delete", f"clusterrolebinding/quipu.{kube.namespace}.rack", "rolebinding/quipu-init")
            kube.delete("pod/quipu-3")
            ensure_racks("a", "b", "a")
            ensure_in("keeps its previous rack", kube.logs("quipu-3", container="init"))
    finally:
        run("kubectl", "label", "nodes", "--all", f"{zone}-")
