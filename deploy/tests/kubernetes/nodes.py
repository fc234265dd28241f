"""Scenarios for the behaviour of nodes in pods, which does not depend on the version of Helm."""

import json
import re
import urllib.request

from catalog import runs
from load import Load
from release import Release, is_ready, until
from runner import ensure


def metrics(pod: dict) -> str:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    return without_proxy.open(f"http://{pod['status']['podIP']}:9644/metrics", timeout=60).read().decode()


def scenario_all_pods_killed(kube: Release) -> None:
    """all pods are killed together, and return as the same nodes with new addresses"""
    kube.three()
    before = kube.nodes()
    with Load(kube, running=0):
        kube.delete("pod/quipu-1", "pod/quipu-2", "pod/quipu-3", "--now")
        kube.settled(3)
    ensure(kube.nodes() == before, f"the nodes were {before} and are {kube.nodes()}")


def scenario_renewal(kube: Release) -> None:
    """the client and peer ports load a renewed Secret without a restart"""

    def reloads() -> list[int]:
        return [len(re.findall(r'^quipu_tls_reloads_total{.*result="ok".*} 1$', metrics(it), re.MULTILINE)) for it in kube.pods().values()]

    kube.three()
    before = kube.containers()
    ensure(reloads() == [0, 0, 0], "a certificate was reloaded before the renewal")
    with Load(kube, running=3):
        kube.issue("--renew")
        until("both ports of every pod to reload", lambda: reloads() == [2, 2, 2])
    ensure(kube.containers() == before, "the renewal restarted a pod")


@runs(minutes=3)
def scenario_secure_later(kube: Release) -> None:
    """a release with insecure=true gets TLS and logins in two upgrades"""
    kube.install("tls.source=", "insecure=true")
    kube.settled(3)
    kube.exec(1, "pub", "fees", "120", "--create")
    for values in "tls.source=secret,config.tls.client=accept", "insecure=false,config.tls.client=require":
        kube.quipu("topic", "list", env={})
        kube.upgrade(values)
        kube.settled(3)
    ensure(kube.quipu("sub", "fees", "--from=start", "--until=end", "--output=raw") == "120\n", "the event is lost")
    error = kube.quipu("topic", "list", env={}, fails=True)
    ensure("TLS" in error, error)


def scenario_ready_is_caught_up(kube: Release) -> None:
    """a pod becomes ready only when its replicas have caught up"""

    def state(partition: int) -> str:
        replicas = json.loads(kube.quipu("partition", "describe", "large", partition, "--output=json"))["replicas"]
        own = next(it for it in replicas if it["node"] == 3)
        ensure(own["state"] not in ("unreachable", "unknown"), f"{own}")
        return own["state"]

    # The missed events are purged from the journal, so they arrive in snapshots at this rate.
    kube.install("config.storage.journal-entries-kept=0,config.storage.checkpoint-interval=500ms,config.limits.catch-up-rate=256KiB")
    kube.settled(3)
    kube.exec(1, "topic", "create", "large", "--partitions=3")
    with kube.held_down(3):
        kube.quipu("pub", "large", "--compression=none", input="".join(f"{number:04000d}\n" for number in range(2000)))
    until("pod 3 to be ready", lambda: is_ready(kube.get("pod/quipu-3")))
    states = [until("the state of the replica", lambda: state(it)) for it in range(3)]
    ensure(set(states) <= {"in-sync", "leads"}, f"the pod is ready, but its replicas are {states}")


@runs(minutes=5)
def scenario_namespace_deleted(kube: Release) -> None:
    """the pods of a deleted namespace stop, although the first one never returns"""
    kube.three()
    kube.kubectl("delete", "namespace", kube.namespace, "--wait=false")
    until("the first pod to stop", lambda: len(kube.pods()) < 3)
    until("the other pods to stop", lambda: not kube.pods())
