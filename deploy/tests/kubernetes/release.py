"""A release of the chart, and the commands with which an operator changes and inspects it."""

import json
import re
import secrets
import shutil
import time
from collections.abc import Callable
from contextlib import contextmanager, suppress
from pathlib import Path

import machine
from machine import CHART, QUIPU, STATE, WAIT, run
from runner import Failed, ensure

#: The values of every installation: a small machine, with TLS and logins.
VALUES = (f"--values={CHART}/values-laptop.yaml", "tls.source=secret", "config.cluster.shards-per-node=1")
#: Marks the namespaces of scenarios, so that a run leaves manual installations alone.
LABEL = "quipu/scenario"


def until(what: str, condition: Callable):
    """Waits until the condition returns a true value without failing, and returns that value."""
    deadline = time.monotonic() + WAIT
    while True:
        try:
            if last := condition():
                return last
        except Failed as error:
            last = error
        ensure(time.monotonic() < deadline, f"waited {WAIT} s for {what}: {last}")
        time.sleep(1)


def flags(values: tuple[str, ...]) -> list[str]:
    return [it if it.startswith("-") else f"--set={it}" for it in values]


def is_ready(pod: dict) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Release:
    """The release `quipu`. Its commands take the options of `machine.run`."""

    def __init__(self, helm_version: int) -> None:
        self.helm_version = helm_version
        self.namespace = "default"
        self.certs = STATE / "certs"
        #: Whether the next scenario may use this installation.
        self.is_shared = False
        #: The longest pause of each producer in the current scenario.
        self.pauses: dict[str, float] = {}

    @property
    def host(self) -> str:
        return f"quipu.{self.namespace}.svc.cluster.local"

    def kubectl(self, *words: object, **options) -> str:
        return run("kubectl", "--namespace", self.namespace, *words, **options)

    def helm(self, *words: object, **options) -> str:
        return run(f"helm{self.helm_version}", "--namespace", self.namespace, *words, **options)

    def exec(self, ordinal: int, *words: object, **options) -> str:
        return self.kubectl("exec", f"quipu-{ordinal}", "--", "quipu", *words, **options)

    def quipu(self, *words: object, **options) -> str:
        """Runs a command as `admin`, through the service."""
        admin = self.certs / "user-admin"
        login = {"QUIPU_TLS_CA": admin / "ca.crt", "QUIPU_TLS_CERT": admin / "tls.crt", "QUIPU_TLS_KEY": admin / "tls.key"}
        return run(QUIPU, "--servers", f"{self.host}:9192", *words, **{"env": login, **options})

    def prepare(self) -> None:
        """Deletes the previous installation, and creates a namespace with the two Secrets."""
        for old in run("kubectl", "get", "namespaces", "--selector", LABEL, "--output=jsonpath={.items[*].metadata.name}").split():
            run("kubectl", "delete", "namespace", old, "--wait=false", "--ignore-not-found")
            run("kubectl", "delete", "services,pods", "--namespace", old, "--all", "--now")
        machine.provide_volumes()
        # A new name, because DNS still has the addresses of the previous pods.
        self.namespace, self.is_shared = f"events-{secrets.token_hex(2)}", False
        labels = {LABEL: "", "pod-security.kubernetes.io/enforce": "restricted"}
        machine.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace, "labels": labels}})
        shutil.rmtree(self.certs, ignore_errors=True)
        run(QUIPU, "cert", "init", "--dir", self.certs)
        self.issue()

    def issue(self, *words: str) -> None:
        """Issues the nodes' certificate and writes the Secrets."""
        pods = f"*.quipu-headless.{self.namespace}.svc.cluster.local"
        run(QUIPU, "cert", "node", "--dir", self.certs, "--shared", "--host", pods, "--host", self.host, *words)
        for name, source in ("quipu-tls", "nodes"), ("quipu-admin", "user-admin"):
            secret = self.kubectl("create", "secret", "generic", name, "--from-file", self.certs / source, "--dry-run=client", "--output=json")
            machine.apply(json.loads(secret))

    def install(self, *values: str, **options) -> str:
        """Installs into a new namespace. Each value is `key=value` or a flag of Helm."""
        self.prepare()
        return self.reinstall(*values, **options)

    def reinstall(self, *values: str, **options) -> str:
        return self.helm("install", "quipu", CHART, *flags(VALUES + values), **options)

    def upgrade(self, *values: str, **options) -> str:
        return self.helm("upgrade", "quipu", CHART, "--reuse-values", *flags(values), **options)

    def three(self) -> None:
        """Provides three healthy pods, which the scenario must leave healthy for the next one."""
        if not self.is_shared:
            self.install()
        self.settled(3)
        self.is_shared = True

    def get(self, *words: str) -> dict:
        return json.loads(self.kubectl("get", *words, "--output=json"))

    def pods(self) -> dict[int, dict]:
        """The pods of the StatefulSet by ordinal."""
        found = self.get("pods", "--selector=statefulset.kubernetes.io/pod-name")["items"]
        return {int(it["metadata"]["labels"]["apps.kubernetes.io/pod-index"]): it for it in found}

    def containers(self, field: str = "containerID") -> dict[int, str]:
        """A field of each container's status by ordinal. The ID changes at every restart."""
        return {ordinal: it["status"].get("containerStatuses", [{}])[0].get(field) for ordinal, it in self.pods().items()}

    def cluster(self) -> dict:
        return json.loads(self.exec(1, "cluster", "info", "--output=json"))

    def nodes(self) -> dict[int, int]:
        """The node IDs by ordinal."""
        return {int(re.match(r"quipu-(\d+)", it["address"])[1]): it["node_id"] for it in self.cluster()["nodes"]}

    def volume(self, ordinal: int, name: str = "data") -> Path:
        return STATE / "volumes" / self.get(f"pvc/{name}-quipu-{ordinal}")["spec"]["volumeName"]

    def settled(self, count: int) -> None:
        """Waits until exactly this many pods are updated and ready, and are all the members of a healthy cluster."""
        self.kubectl("rollout", "status", "statefulset/quipu", f"--timeout={WAIT}s")

        def is_settled() -> bool:
            ready = {ordinal: is_ready(it) for ordinal, it in self.pods().items()}
            ensure(list(ready.values()) == [True] * count, f"ready: {ready}")
            cluster = self.cluster()
            ensure([it["is_alive"] for it in cluster["nodes"]] == [True] * count, f"{cluster['nodes']}")
            ensure(all(it["leader"] and not it["leaving"] for it in cluster["shards"]), f"{cluster['shards']}")
            self.exec(1, "cluster", "health")
            return True

        until(f"a healthy cluster of {count}", is_settled)

    @contextmanager
    def held_down(self, ordinal: int):
        """Stops a pod. Its successor cannot mount the volume until the block ends."""
        volume = self.volume(ordinal)
        hidden = volume.rename(volume.with_suffix(".hidden"))
        self.kubectl("delete", "pod", f"quipu-{ordinal}", "--now")
        yield
        hidden.rename(volume)
        # The kubelet would retry the mount only after minutes.
        self.kubectl("delete", "pod", f"quipu-{ordinal}", "--now", "--ignore-not-found")

    def save_logs(self, directory: Path) -> None:
        shutil.rmtree(directory, ignore_errors=True)
        shutil.copytree(STATE / "log", directory)
        # Pods may be deleted meanwhile, or Kubernetes itself may have failed.
        with suppress(OSError):
            shutil.copytree("/var/log/pods", directory / "pods")
        with suppress(Failed):
            print(self.kubectl("get", "pods", "--output=wide"), end="")
            (directory / "events.log").write_text(self.kubectl("events"))
        print(f"logs: {directory}")
