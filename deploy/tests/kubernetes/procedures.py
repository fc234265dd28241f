"""Scenarios for the procedures in the README of the chart."""

import re
import shlex
import ssl
import urllib.request

from confluent_kafka.admin import AdminClient

from first_start import recorded_id
from catalog import GITOPS, HELM_4, runs
from lifecycle import ensure_spread
from load import Load
from machine import ADDRESS, CHART, WAIT, apply, run
from release import Release, ensure_in, is_ready, until
from runner import ROOT, ensure


def follow(kube: Release, error: str) -> None:
    """Runs the commands that a refusal lists. They are taken from the hook's log, because Helm 4 prints it as one quoted line."""
    ensure_in("  kubectl ", error)
    advice = kube.logs("quipu-check")
    ensure_in("\n  kubectl ", advice)
    for line in advice.splitlines():
        if line.startswith("  kubectl "):
            run(*shlex.split(line))


def ensure_events(kube: Release, *expected: str) -> None:
    found = kube.exec(1, "sub", "fees", "--from=start", "--until=end", "--output=raw").split()
    ensure(sorted(found) == list(expected), f"the events are {found}")


@runs(minutes=4)
def scenario_canary(kube: Release) -> None:
    """a setting that crashes the canary reaches no other pod, and a rollback or an upgrade repairs it"""
    kube.three()
    with Load(kube, running=2):
        for repair in kube.rollback, lambda: kube.upgrade("config.auth.admin-token="):
            before = kube.containers()
            kube.upgrade("updateStrategy.partition=3", "config.auth.admin-token=file:/missing")
            until("the canary to crash", lambda: kube.containers("restartCount").get(3))
            ensure("/missing" not in kube.exec(1, "config", "show"), "pod 1 has the setting of the canary")
            repair()
            kube.settled(3)
            ensure(all(kube.containers()[it] == before[it] for it in (1, 2)), "another pod was restarted")
        kube.upgrade("updateStrategy.type=OnDelete", "serviceAccount.name=other")
        kube.rollback()
        kube.upgrade("updateStrategy.partition=0")
        kube.settled(3)


@runs(minutes=3)
def scenario_update_in_trouble(kube: Release) -> None:
    """an upgrade stops no serving pod if the highest pod is down, or if all others are terminating"""
    kube.three()
    before = kube.get("statefulset/quipu")["metadata"]["uid"]
    with Load(kube, running=2) as load:
        with kube.held_down(3):
            until("the successor", lambda: 3 in kube.pods())
            kube.upgrade("config.storage.min-free=103MiB")
            load.goes_on()
            ensure(all(is_ready(kube.pods()[it]) for it in (1, 2)), "the update went on without pod 3")
            kube.kubectl("delete", "pod", "quipu-1", "quipu-2", "--wait=false")
            kube.upgrade("config.storage.min-free=104MiB")
            ensure(kube.get("statefulset/quipu")["metadata"]["uid"] == before, "the StatefulSet was replaced")
        kube.settled(3)


def scenario_forced_stop(kube: Release) -> None:
    """a forced drain releases a pod that waits because the majority needs it"""
    kube.three()
    before = kube.containers()[2]
    with kube.held_down(1):
        kube.kubectl("delete", "pod", "quipu-2", "--wait=false")
        until("the pod to wait", lambda: "may not stop now" in kube.kubectl("logs", "quipu-2", "--since=10s"))
        kube.exec(2, "node", "drain", "--local", "--force", "--until-restart", "--no-wait")
        until("the pod to stop", lambda: kube.containers().get(2) != before)
    kube.settled(3)


@runs(HELM_4, GITOPS)
def scenario_grow_volumes(kube: Release) -> None:
    """the commands that a larger storage.size prints enlarge the claims without a restart"""
    kube.three()
    before = kube.containers()
    smaller = kube.revision()
    follow(kube, kube.upgrade("storage.size=30Gi", fails=True))
    kube.upgrade("storage.size=30Gi")
    ensure_in("cannot change the claims", kube.rollback(smaller, fails=True))
    kube.rollback()
    kube.settled(3)
    claims = kube.get("pvc")["items"] + kube.get("statefulset/quipu")["spec"]["volumeClaimTemplates"]
    ensure({it["spec"]["resources"]["requests"]["storage"] for it in claims} == {"30Gi"}, f"{claims}")
    ensure(kube.containers() == before, "a pod was restarted")
    ensure_in("cannot change", kube.upgrade("listeners.peer.port=9293", fails=True))


def maintain(kube: Release, volumes: str) -> None:
    kube.upgrade("stopped=true", f"maintenance.volumes={{{volumes}}}", "maintenance.toolsImage=busybox:1")
    kube.kubectl("rollout", "status", "deployment/quipu-maintenance")
    kube.kubectl("wait", "--for=delete", "pod/quipu-1", "pod/quipu-2", "pod/quipu-3", f"--timeout={WAIT}s")


@runs(HELM_4, GITOPS, minutes=3)
def scenario_back_up(kube: Release) -> None:
    """a stopped cluster is copied with tar, and later restored from the copy, but not from a part of it"""
    kube.three()
    copy_and_restore(kube)


def copy_and_restore(kube: Release) -> None:
    readme = (CHART / "README.md").read_text().replace("-n events", f"-n {kube.namespace}")
    copy, restore = re.findall(r"kubectl .* -c tools [^`]*? backup.tgz", readme)
    kube.exec(1, "pub", "fees", "1", "--create")
    ensure_in("--set stopped=true", kube.kubectl("scale", "statefulset/quipu", "--replicas=0", fails=True))
    for command in copy, restore:
        maintain(kube, "1,2,3")
        ensure_in("set replicas=3", kube.upgrade("stopped=false", "replicas=1", fails=True))
        run("sh", "-c", command, cwd=kube.directory)
        (kube.directory / "part.tgz").write_bytes((kube.directory / "backup.tgz").read_bytes()[:-1000])
        run("sh", "-c", restore.replace("backup.tgz", "part.tgz"), cwd=kube.directory, fails=True)
        kube.upgrade("stopped=false")
        kube.settled(3)
        ensure_events(kube, "1")
        kube.exec(1, "pub", "fees", "2")


@runs(HELM_4, GITOPS)
def scenario_journal_volume(kube: Release) -> None:
    """with a volume for the journal, no event is lost with a pod or with only that volume"""
    kube.install("storage.journal.size=10Gi")
    kube.settled(3)
    ensure(any(kube.volume(2, "journal").glob("journal/*.journal")), "the journal is not on its volume")
    ensure_in("cannot be removed", kube.upgrade("storage.journal.size=", fails=True))
    before = kube.nodes()
    with Load(kube, running=2) as load:
        kube.delete("pod/quipu-2", "--now")
        kube.settled(3)
        ensure(kube.nodes() == before, f"the nodes were {before} and are {kube.nodes()}")
        load.goes_on()
        kube.delete("pvc/journal-quipu-2", "pod/quipu-2", "--now")
        until("the node to refuse to start", lambda: "its journal/ is empty" in kube.logs("quipu-2"))
        load.goes_on()
        kube.delete("pvc/data-quipu-2", "pvc/journal-quipu-2", "pod/quipu-2", "--now")
        ensure_spread(kube, 3)
    ensure(kube.nodes()[2] not in before.values(), f"the nodes were {before} and are {kube.nodes()}")


@runs(minutes=5)
def scenario_journal_procedures(kube: Release) -> None:
    """with a volume for the journal, a removed pod returns on its old volumes, and a cold copy is restored"""
    kube.install("storage.journal.size=10Gi", "replicas=4")
    kube.settled(4)
    kube.upgrade("replicas=3")
    kube.settled(3)
    for count in 4, 3:
        kube.upgrade(f"replicas={count}")
        kube.settled(count)
    ensure(any(kube.volume(4, "journal").glob("journal/quarantine/removed/*.journal")), "the old journal is not in quarantine")
    copy_and_restore(kube)


@runs(minutes=3)
def scenario_scheduled_backup(kube: Release) -> None:
    """the CronJob backs up three pods under load with a token, and its job restores them into one"""
    kube.three()
    kube.exec(1, "pub", "fees", "1", "--create")
    apply({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups", "namespace": kube.namespace},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    })
    kube.kubectl("create", "secret", "generic", "backup-key", f"--from-file={ROOT}/tests/golden/backup.key")
    location = ("backup.url=/backup", "backup.volumeClaim=backups", "backup.keySecret=backup-key")
    before = kube.containers()
    with Load(kube, running=3):
        kube.upgrade(*location, "backup.schedule=* * * * *")
        until("a scheduled backup", lambda: kube.get("cronjob/quipu-backup")["status"].get("lastSuccessfulTime"))
    ensure(kube.containers() == before, "a pod was restarted")

    kube.uninstall()
    kube.kubectl("delete", "pvc", "data-quipu-1", "data-quipu-2", "data-quipu-3")
    kube.kubectl("delete", "configmap,pod", "--selector=quipu/cluster=quipu")
    kube.reinstall(*location, "restoring=true", "replicas=1")
    kube.settled(1)
    readme = (CHART / "README.md").read_text().replace("-n events", f"-n {kube.namespace}")
    run("sh", "-c", re.search(r"kubectl .* create job restore [^`]*", readme)[0].replace("s3://acme/quipu", "/backup"))
    kube.kubectl("wait", "--for=condition=complete", "job/restore", f"--timeout={WAIT}s")
    ensure_events(kube, "1")


def scenario_recover(kube: Release) -> None:
    """after the loss of two volumes, `quipu recover` continues from the third, and the empty pods join"""
    kube.three()
    kube.exec(1, "pub", "fees", "1", "--create")
    kube.delete("pvc/data-quipu-1", "pvc/data-quipu-2", "pod/quipu-1", "pod/quipu-2", "--now")
    until("pod 3 to lose its majority", lambda: not is_ready(kube.get("pod/quipu-3")))
    maintain(kube, "3")
    kube.kubectl("exec", "deployment/quipu-maintenance", "--", "quipu", "recover", "--dir", "/volumes/3/data", "--yes")
    kube.upgrade("stopped=false")
    kube.settled(3)
    recorded_id(kube)
    kube.exec(1, "pub", "fees", "2")
    ensure_events(kube, "1", "2")


@runs(minutes=3)
def scenario_failed_install(kube: Release) -> None:
    """upgrades correct a first installation with a wrong image, a wrong storage class and too few machines"""
    error = kube.install("image.tag=typo", "storage.className=typo", "antiAffinity=hard", "--timeout=20s", fails=True)
    ensure_in("pre-install", error)
    until("the cause", lambda: "ErrImagePull" in str(kube.hooks()))

    def has_pods() -> bool:
        kube.upgrade("image.tag=", "--timeout=20s", fails=True)
        return len(kube.pods()) == 3

    until("the pods", has_pods)
    follow(kube, kube.upgrade("storage.className=local", fails=True))
    kube.upgrade("storage.className=local", "--no-hooks")
    until("one pod to run", lambda: any(kube.containers().values()))
    kube.upgrade("antiAffinity=soft")
    kube.settled(3)


@runs(HELM_4, GITOPS)
def scenario_removed_pod(kube: Release) -> None:
    """the pod of a removed node joins again after an upgrade, and after a restart"""
    kube.install("replicas=4")
    kube.settled(4)
    for restarts in False, True:
        removed = kube.nodes()[4]
        kube.exec(1, "node", "decommission", removed, "--yes")
        until("pod 4 to be idle", lambda: not is_ready(kube.get("pod/quipu-4")))
        if restarts:
            kube.delete("pod/quipu-4")
            kube.settled(4)
        kube.upgrade()
        ensure_spread(kube, 4)
        ensure(kube.nodes()[4] != removed, f"node {removed} returned after its removal")


@runs(HELM_4, GITOPS, minutes=4)
def scenario_reinstall_smaller(kube: Release) -> None:
    """without cluster-wide rights: an installation with too few pods for the kept volumes fails, and an upgrade corrects it"""
    kube.prepare()
    kube.kubectl("create", "rolebinding", "team", "--clusterrole=admin", "--user=team")
    team = ("--kube-as-user=team", "scaling.admissionPolicy=false", "rack.nodeLabel=")
    kube.reinstall(*team, "replicas=5")
    kube.settled(5)
    kube.exec(1, "pub", "fees", "1", "--create")
    before = kube.nodes()
    kube.uninstall()
    ensure_in("install with replicas=5", kube.reinstall(*team, "replicas=3", fails=True))
    kube.upgrade(*team, "replicas=5")
    kube.settled(5)
    ensure(kube.nodes() == before, f"the nodes were {before} and are {kube.nodes()}")
    kube.upgrade(*team, "replicas=1", "scaling.lowerReplication=true")
    kube.settled(1)
    ensure_events(kube, "1")


@runs(minutes=1)
def scenario_ports(kube: Release) -> None:
    """node ports, the console and the schema registry serve clients, and racks and the topology are applied"""
    kube.prepare()
    kube.issue("--renew", "--host", ADDRESS)
    reserved = kube.node_ports()
    kafka_ports, ports = reserved[:3], reserved[3:6]
    values = {
        "external": {"enabled": True, "type": "NodePort", "addresses": [f"{ADDRESS}:{it}" for it in ports], "nodePorts": ports},
        "kafka": {"external": {"enabled": True, "type": "NodePort", "address": f"{ADDRESS}:{kafka_ports[0] // 10}{{ordinal}}"}},
        "schemaRegistry": {"enabled": True},
        "rack": {"byOrdinal": {"1": "a", "2": "b", "3": "c"}},
        "topology": {"topics": [{"name": "fees", "config": {"min-insync": 2}}]},
    }
    kube.reinstall(values)
    kube.settled(3)
    ensure([it["rack"] for it in kube.cluster()["nodes"]] == ["a", "b", "c"], f"{kube.cluster()}")
    ensure_in(f"{ADDRESS}:{ports[2]}", kube.quipu("node", "list"))
    kube.quipu("pub", "fees", "1")
    load = Load(kube, running=3)
    brokers = AdminClient({**load.kafka_settings(), "bootstrap.servers": f"{ADDRESS}:{kafka_ports[0]}"}).list_topics(timeout=WAIT).brokers
    ensure({it.port for it in brokers.values()} == set(kafka_ports), f"{brokers}")
    tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=kube.certs / "ca.crt"))
    for path in "8080/", "8081/subjects":
        request = urllib.request.Request(f"https://{kube.host}:{path}", headers={"Authorization": f"Bearer {load.token}"})
        urllib.request.build_opener(urllib.request.ProxyHandler({}), tls).open(request, timeout=WAIT)
    ensure_in("--set replicas=4", kube.kubectl("scale", "statefulset/quipu", "--replicas=4", fails=True))
    kube.uninstall()
    kube.kubectl("delete", "namespace", kube.namespace)
